// rate-limiter-flexible: four askers ask as often as they can, and no more are let through than the rule allows.
import { Redis } from "ioredis";
import { RateLimiterRedis } from "rate-limiter-flexible";

const [points, duration, seconds] = [20, 2, 8 + 4 * process.env.SCALE];
const client = new Redis(process.env.REDIS_URL);
client.on("error", (error) => console.error(error.message));
const limiter = new RateLimiterRedis({ storeClient: client, points, duration });

let [passed, last] = [0, 0];
const until = Date.now() + seconds * 1000;
setTimeout(() => console.log("under way"), 4000);
const ask = async () => {
  while (Date.now() < until) {
    try {
      await limiter.consume("someone");
      passed++;
      last = Date.now();
    } catch (refusal) {
      if (refusal instanceof Error) console.error(refusal.message);
    }
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
};
await Promise.all([ask(), ask(), ask(), ask()]);

// The seconds touch so many windows, each of which begins with the first who asks.
const most = points * (seconds / duration + 1);
if (passed > most || last < until - 2 * duration * 1000) {
  console.error(`${passed} were let through, of ${most} at most, and the last ${until - last} ms before the end`);
  process.exit(1);
}
console.log(`${passed} let through in ${seconds} s, with ${points} allowed in ${duration} s`);
process.exit(0);
