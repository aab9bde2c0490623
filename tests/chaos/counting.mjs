// ioredis adds to counters and reads them until its input ends, and prints each operation as a line of JSON:
// PORT CLIENTS KEYS KEY-SECONDS PAUSE-MS. It follows MOVED, and sends nothing else again.
import { setTimeout as pause } from "node:timers/promises";
import { Cluster } from "ioredis";

const [port, clients, keys, keySeconds, pauseMs] = process.argv.slice(2).map(Number);
const cluster = new Cluster([{ host: "127.0.0.1", port }], {
  retryDelayOnFailover: 0,
  retryDelayOnClusterDown: 0,
  retryDelayOnTryAgain: 0,
  slotsRefreshTimeout: 5000,
});
cluster.on("error", () => {});
let goesOn = true;
process.stdin.on("end", () => (goesOn = false)).resume();

const now = () => Number(process.hrtime.bigint());
const count = async () => {
  while (goesOn) {
    const key = `counter:${Math.floor(now() / 1e9 / keySeconds)}:${Math.floor(Math.random() * keys)}`;
    const added = Math.random() < 0.5 ? 1 + Math.floor(Math.random() * 9) : 0;
    const operation = { key, added, call_ns: now() };
    try {
      operation.result = Number(await (added ? cluster.incrby(key, added) : cluster.get(key)));
    } catch (error) {
      operation.error = error.message;
      cluster.refreshSlotsCache();
    }
    console.log(JSON.stringify({ ...operation, return_ns: now() }));
    await pause(operation.error ? 100 : Math.random() * 2 * pauseMs);
  }
};
await Promise.all(Array.from({ length: clients }, count));
cluster.disconnect();
