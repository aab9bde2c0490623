"""python-socketio: two servers share a room, and a third process emits to it through Redis."""

import asyncio
import os
import sys

import socketio
from aiohttp import web

from applications import work

URL = os.environ["REDIS_URL"]
MESSAGES = 40 + 40 * work.SCALE


async def serve() -> tuple[web.AppRunner, str]:
    """Start a server that adds every client to one room. Returns the server and its address."""
    server = socketio.AsyncServer(client_manager=socketio.AsyncRedisManager(URL), async_mode="aiohttp")

    @server.event
    async def connect(sid: str, _environment: dict, _authentication: object) -> None:
        await server.enter_room(sid, "room")

    application = web.Application()
    server.attach(application)
    runner = web.AppRunner(application)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    return runner, f"http://127.0.0.1:{runner.addresses[0][1]}"


async def main() -> None:
    servers = [await serve() for _ in range(2)]
    got: list[list[int]] = []
    clients = []
    for _, address in servers:
        client = socketio.AsyncClient()
        numbers: list[int] = []
        client.on("message", numbers.append)
        await client.connect(address, transports=["websocket"])
        got.append(numbers)
        clients.append(client)
    sender = socketio.AsyncRedisManager(URL, write_only=True)
    await asyncio.sleep(1)  # both servers listen
    for number in range(MESSAGES):
        if number == 40:
            work.announce()
        await sender.emit("message", number, room="room")
        await asyncio.sleep(0.1)
    await asyncio.sleep(2)
    if got != [list(range(MESSAGES))] * 2:
        sys.exit(f"the clients have got {got}")
    print(f"{MESSAGES} messages came to the clients of both servers")
