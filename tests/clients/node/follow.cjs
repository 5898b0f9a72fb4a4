// Follows the keys below a prefix, and prints each version as one line: follow.cjs PORT PREFIX TOKEN

"use strict";

const Consul = require("consul");

const [port, prefix, token] = process.argv.slice(2);
const consul = new Consul({ host: "127.0.0.1", port: Number(port), defaults: { token } });
const watch = consul.watch({ method: consul.kv.get, options: { key: prefix, recurse: true } });

watch.on("error", (error) => console.error(error));
watch.on("change", (entries) => {
  const pairs = (entries ?? []).map((each) => [each.Key.slice(prefix.length), each.Value]);
  console.log(JSON.stringify(Object.fromEntries(pairs)));
});
