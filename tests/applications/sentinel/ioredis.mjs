// ioredis: every write succeeds through the library's own retries.
import { setTimeout } from "node:timers/promises";
import { Redis } from "ioredis";

const writes = 200 * process.env.SCALE;
const sentinels = process.env.SENTINELS.split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const client = new Redis({ name: "mymaster", sentinels, failoverDetector: true });
client.on("error", (error) => console.error(String(error)));
for (let number = 0; number < writes; number++) {
  await client.sadd("numbers", String(number));
  if (number === 30) console.log("under way");
  await setTimeout(20);
}
const found = await client.scard("numbers");
if (found !== writes) throw new Error(`${found} of ${writes} writes were kept`);
console.log(`${writes} writes kept`);
process.exit(0);
