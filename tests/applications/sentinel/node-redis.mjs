// node-redis: every write succeeds through the library's own retries.
import { setTimeout } from "node:timers/promises";
import { createSentinel } from "redis";

const writes = 200 * process.env.SCALE;
const sentinels = process.env.SENTINELS.split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const client = createSentinel({ name: "mymaster", sentinelRootNodes: sentinels });
client.on("error", (error) => console.error(String(error)));
await client.connect();
for (let number = 0; number < writes; number++) {
  await client.sAdd("numbers", String(number));
  if (number === 30) console.log("under way");
  await setTimeout(20);
}
const found = await client.sCard("numbers");
if (found !== writes) throw new Error(`${found} of ${writes} writes were kept`);
console.log(`${writes} writes kept`);
process.exit(0);
