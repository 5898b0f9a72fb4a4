// An OpenID provider on a free port, with the clients in the first argument (JSON). It prints its
// URL, and ends with its standard input. Its sign-in page accepts each name and password.
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import Provider from "oidc-provider";

console.info = console.error; // standard output has only the URL
const server = createServer().listen(0, "127.0.0.1");
await once(server, "listening");
const issuer = `http://127.0.0.1:${server.address().port}`;
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });

const provider = new Provider(issuer, {
  clients: JSON.parse(process.argv[2]),
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  pkce: { required: () => true },
  ttl: { AuthorizationCode: 600 },
  // The groups are not in the ID token, only in UserInfo.
  claims: { openid: ["sub"], groups: ["groups"] },
  findAccount: (context, sub) => ({ accountId: sub, claims: () => ({ sub, groups: [`${sub}-team`] }) }),
});
server.on("request", provider.callback());
console.log(issuer);
process.stdin.on("end", () => process.exit()).resume();
