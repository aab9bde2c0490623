// Reads from a replica with ioredis, and prints the ports in use. Arguments: the package directory and a port.
import assert from "node:assert/strict";
import { createRequire } from "node:module";

const [directory, port] = process.argv.slice(2);
const Redis = createRequire(`${directory}/`)("ioredis");
const options = { name: "mymaster", sentinels: [{ host: "127.0.0.1", port: Number(port) }] };
const [master, replica] = [new Redis(options), new Redis({ ...options, role: "slave" })];
await master.set("k", "v");
assert.equal(await replica.get("k"), "v");
console.log(master.stream.remotePort, replica.stream.remotePort);
process.exit(0);
