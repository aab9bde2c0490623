// BullMQ with its default settings: ten concurrent producers, and a worker that runs ten jobs at a time.
import { Queue, Worker } from "bullmq";

const connection = { url: process.env.REDIS_URL, maxRetriesPerRequest: null };
const [jobs, concurrency] = [300 * process.env.SCALE, 10];
const queue = new Queue("jobs", { connection });
const worker = new Worker("jobs", async (job) => job.data.number, { connection, concurrency });

const run = async (count) => {
  let [added, completed] = [0, 0];
  const finished = new Promise((resolve) => worker.on("completed", () => ++completed === count && resolve()));
  const produce = async () => {
    while (added < count) await queue.add("job", { number: added++ });
  };
  await Promise.all([finished, ...Array.from({ length: concurrency }, produce)]);
};

await run(50); // warm-up
const started = performance.now();
await run(jobs);
console.log(String((1000 * jobs) / (performance.now() - started)));
process.exit(0);
