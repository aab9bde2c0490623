// socket.io: two servers share a room by each of its Redis adapters, and what one sends comes to the other's clients.
import { createServer } from "node:http";
import { createAdapter, createShardedAdapter } from "@socket.io/redis-adapter";
import { createAdapter as createStreamsAdapter } from "@socket.io/redis-streams-adapter";
import { createClient } from "redis";
import { Server } from "socket.io";
import { io } from "socket.io-client";

const messages = 40 + 40 * process.env.SCALE;
const pause = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

// An adapter does not look at what becomes of its commands, and one whose connection broke must not end the server.
process.on("unhandledRejection", (error) => console.error(error.message));

const connect = async () => {
  const client = createClient({ url: process.env.REDIS_URL });
  client.on("error", (error) => console.error(error.message));
  return client.connect();
};
const adapters = {
  // With the default key, its pattern would also match the channels of the streams adapter.
  classic: async () => createAdapter(await connect(), await connect(), { key: "classic" }),
  sharded: async () => createShardedAdapter(await connect(), await connect()),
  streams: async () => createStreamsAdapter(await connect()),
};

const serve = async (adapter) => {
  const http = createServer();
  const server = new Server(http, { adapter });
  server.on("connection", (socket) => socket.join("room"));
  await new Promise((resolve) => http.listen(0, "127.0.0.1", resolve));
  return { server, url: `http://127.0.0.1:${http.address().port}` };
};

const trials = [];
for (const [name, make] of Object.entries(adapters)) {
  const servers = [await serve(await make()), await serve(await make())];
  const got = servers.map(() => []);
  for (const [place, { url }] of servers.entries()) {
    const client = io(url, { transports: ["websocket"] });
    client.on("message", (number) => got[place].push(number));
    await new Promise((resolve) => client.on("connect", resolve));
  }
  trials.push({ name, servers, got });
}
await pause(1000); // all servers listen
for (let number = 0; number < messages; number++) {
  if (number === 40) console.log("under way");
  for (const { servers } of trials) servers[number % 2].server.to("room").emit("message", number);
  await pause(100);
}
await pause(3000);

// node-redis does not repeat the XADD of a server whose connection breaks: of the streams' messages one a server may go.
for (const { name, servers, got } of trials) {
  const sockets = await servers[0].server.in("room").fetchSockets();
  const least = name === "streams" && !process.env.DEFAULT_SETTINGS ? messages - servers.length : messages;
  const complete = got.every((numbers) => numbers.length >= least && new Set(numbers).size === numbers.length);
  if (!complete || sockets.length !== 2) {
    console.error(`${name}: ${sockets.length} sockets in the room, which have got`, JSON.stringify(got));
    process.exit(1);
  }
}
console.log(`${messages} messages came to the clients of both servers by ${Object.keys(adapters).join(", ")} adapters`);
process.exit(0);
