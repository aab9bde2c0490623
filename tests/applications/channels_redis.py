"""channels_redis: both channel layers deliver group messages to every member in order."""

import asyncio
import sys

from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer

from applications import work

MEMBERS = 5
MESSAGES = 40 + 40 * work.SCALE


async def listen(layer: RedisChannelLayer, channel: str, got: list[int]) -> None:
    """Record the received messages."""
    while True:
        got.append((await layer.receive(channel))["number"])


async def main() -> None:
    hosts = [work.URL]
    results = {}
    for kind in (RedisChannelLayer, RedisPubSubChannelLayer):
        senders, receivers = (kind(hosts=hosts, capacity=MESSAGES) for _ in range(2))
        members = {await receivers.new_channel(): [] for _ in range(MEMBERS)}
        for channel in members:
            await receivers.group_add("room", channel)
        results[kind.__name__] = senders, members
        for channel, got in members.items():
            asyncio.create_task(listen(receivers, channel, got))  # noqa: RUF006 - it ends with the program
    for number in range(MESSAGES):
        if number == 40:
            work.announce()
        for sender, _ in results.values():
            await sender.group_send("room", {"type": "message", "number": number})
        await asyncio.sleep(0.1)
    await asyncio.sleep(2)
    for name, (_, members) in results.items():
        for got in members.values():
            if got != list(range(MESSAGES)):
                sys.exit(f"{name} has brought {got}")
    print(f"{MESSAGES} messages came to {MEMBERS} members of a group by either layer")
