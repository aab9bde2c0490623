// BullMQ: a worker does queued jobs, some later, some at the second attempt, and a parent after its children.
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";

const retries = process.env.DEFAULT_SETTINGS ? {} : { maxRetriesPerRequest: null };
const connection = { url: process.env.REDIS_URL, ...retries };
const [atOnce, later, retried] = [60 * process.env.SCALE, 10, 5];
const total = atOnce + later + retried;
const done = [];

const worker = new Worker(
  "jobs",
  async (job) => {
    if (job.name === "sum") return Object.values(await job.getChildrenValues()).reduce((a, b) => a + b, 0);
    if (job.name === "hesitate" && job.attemptsMade === 0) throw new Error("not yet");
    await new Promise((resolve) => setTimeout(resolve, 100));
    done.push(job.data.number);
    if (done.length === 30) console.log("under way");
    return job.data.number;
  },
  { connection, concurrency: 2 },
);
worker.on("error", (error) => console.error(error.message));

const queue = new Queue("jobs", { connection });
const events = new QueueEvents("jobs", { connection });
for (const each of [queue, events]) each.on("error", (error) => console.error(error.message));
const children = Array.from({ length: atOnce }, (_, number) => ({ name: "job", queueName: "jobs", data: { number } }));
const flow = await new FlowProducer({ connection }).add({ name: "sum", queueName: "jobs", children });
const others = [];
for (let number = atOnce; number < total; number++) {
  const options = number < atOnce + later ? { delay: 10000 } : { attempts: 2, backoff: 1000 };
  others.push(await queue.add(number < atOnce + later ? "job" : "hesitate", { number }, options));
}

const results = await Promise.all([flow.job, ...others].map((job) => job.waitUntilFinished(events)));
const expected = [(atOnce * (atOnce - 1)) / 2, ...others.map((job) => job.data.number)];
if (JSON.stringify(results) !== JSON.stringify(expected)) {
  console.error("wrong results:", results);
  process.exit(1);
}
// BullMQ promises that a job is done at least once.
console.log(`${total} jobs and their parent done, ${later} later, ${retried} again, ${done.length - total} twice`);
process.exit(0);
