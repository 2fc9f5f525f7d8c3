// ioredis over TLS.
const assert = require("node:assert");
const fs = require("node:fs");
const Redis = require("ioredis");

const [port, folder] = process.argv.slice(2);
const [ca, cert, key] = ["ca.crt", "node.crt", "node.key"].map((name) => fs.readFileSync(folder + name));

async function main() {
  const client = new Redis({ host: "127.0.0.1", port: Number(port), tls: { ca, cert, key, servername: "node" } });
  const value = "x".repeat(1_000_000);
  const replies = await client.multi().set("long", value).get("long").exec();
  assert.deepStrictEqual(replies, [[null, "OK"], [null, value]]);
  assert.strictEqual(await client.quit(), "OK");
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
