// Bull: a worker does queued jobs, some later and some at the second attempt.
import Queue from "bull";

const [atOnce, later, retried] = [60 * process.env.SCALE, 10, 5];
const total = atOnce + later + retried;
const done = [];

const queue = new Queue("jobs", process.env.REDIS_URL);
queue.on("error", (error) => console.error(error.message));
queue.process(2, async (job) => {
  if (job.data.hesitates && job.attemptsMade === 0) throw new Error("not yet");
  await new Promise((resolve) => setTimeout(resolve, 100));
  done.push(job.data.number);
  if (done.length === 30) console.log("under way");
  return job.data.number;
});

const jobs = [];
for (let number = 0; number < total; number++) {
  const hesitates = number >= atOnce + later;
  const options = hesitates ? { attempts: 2, backoff: 1000 } : { delay: number < atOnce ? 0 : 10000 };
  jobs.push(await queue.add({ number, hesitates }, options));
}

const results = await Promise.all(jobs.map((job) => job.finished()));
if (results.some((result, number) => result !== number)) {
  console.error("wrong results:", results);
  process.exit(1);
}
// Bull promises that a job is done at least once.
console.log(`${total} jobs done, ${later} later, ${retried} at the second attempt, ${done.length - total} twice`);
process.exit(0);
