// The client of `tools/bench job-queue`. For each number on standard input, it adds and completes that many jobs, and
// prints the seconds that this took.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

const [packages, port, concurrency] = process.argv.slice(2);
const { Queue, Worker } = createRequire(`${packages}/`)("bullmq");
const BATCH_JOBS = 100;
const JOB = { name: "resize", data: { url: "0123456789".repeat(20) }, opts: { attempts: 3 } };

const fail = (error) => {
  console.log(String(error.message).split("\n")[0]);
  process.exit(1);
};
process.on("uncaughtException", fail);
// Kvrocks reports a Redis version that BullMQ rejects.
const options = { connection: { host: "127.0.0.1", port: Number(port) }, skipVersionCheck: true };
const queue = new Queue("jobs", options).on("error", fail);

for await (const line of createInterface({ input: process.stdin })) {
  const started = performance.now();
  let unfinished = Number(line);
  for (let left = unfinished; left > 0; left -= BATCH_JOBS) {
    await queue.addBulk(Array(Math.min(left, BATCH_JOBS)).fill(JOB));
  }
  const worker = new Worker("jobs", async (job) => job.id, { ...options, concurrency: Number(concurrency) });
  worker.on("error", fail).on("failed", (_, error) => fail(error));
  await new Promise((resolve) => worker.on("completed", () => --unfinished || resolve()));
  const seconds = (performance.now() - started) / 1000;
  await worker.close();
  console.log(String(seconds));
}
process.exit(0);
