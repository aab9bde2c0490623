// redlock: four clients take turns, and never two at once.
import { Redis } from "ioredis";
import Redlock from "redlock";

const [clients, turns] = [4, 40 * process.env.SCALE];
let [count, inside] = [0, 0];

const takeTurns = async () => {
  const client = new Redis(process.env.REDIS_URL);
  client.on("error", (error) => console.error(error.message));
  const redlock = new Redlock([client], { retryCount: -1, retryDelay: 20, retryJitter: 20 });
  for (let turn = 0; turn < turns; turn++) {
    const lock = await redlock.lock("turn", 5000);
    if (++inside > 1) throw new Error("two have the lock");
    await new Promise((resolve) => setTimeout(resolve, 30));
    inside--;
    if (++count === 80) console.log("under way");
    // When the connection breaks, the lock may be released already; else its time runs out.
    await lock.unlock().catch((error) => console.error(error.message));
  }
};
await Promise.all(Array.from({ length: clients }, takeTurns));
console.log(`${clients} clients took ${count} turns, one after the other`);
process.exit(0);
