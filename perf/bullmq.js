// Adds jobs to a BullMQ queue, a few at a time, while two workers do them. Arguments: the port, the number of jobs.
const { Queue, Worker } = require("bullmq");

const connection = { host: "127.0.0.1", port: Number(process.argv[2]), maxRetriesPerRequest: null };
const jobs = Number(process.argv[3]);

async function main() {
  const queue = new Queue("mail", { connection });
  const workers = [1, 2].map(() => new Worker("mail", async (job) => job.data.number, { connection, concurrency: 20 }));
  let left = jobs;
  const done = new Promise((resolve) => workers.forEach((worker) => worker.on("completed", () => --left || resolve())));
  let number = 0;
  const produce = async () => {
    while (number < jobs) await queue.add("send", { number: number++ }, { removeOnComplete: 1000 });
  };
  await Promise.all([done, ...Array.from({ length: 10 }, produce)]);
  await Promise.all([queue, ...workers].map((one) => one.close()));
}

main();
