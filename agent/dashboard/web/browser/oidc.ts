// A real OpenID Connect provider, over HTTPS with a private CA. scripts/acceptance.sh installs it.

import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { createRequire } from "node:module";
import type { AddressInfo } from "node:net";
import { resolve } from "node:path";
import { setting, writeFile } from "./cluster.ts";

/** Contains the characters that HTTP Basic authentication must encode. */
export const CLIENT_SECRET = "s3:cr+t %/";

/** Starts a provider that accepts any password. It sends `groups` only from its UserInfo endpoint. */
export async function startProvider(dashboard: string, groups: Record<string, string[]>) {
  const address = setting("TEST_ADDRESS");
  const [key, cert] = [writeFile("oidc/key.pem", ""), writeFile("oidc/cert.pem", "")];
  const request = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=provider
    -addext subjectAltName=IP:${address} -addext basicConstraints=CA:FALSE`;
  execFileSync("openssl", [...request.split(/\s+/), "-keyout", key, "-out", cert], {
    stdio: "ignore",
  });
  const ca = readFileSync(cert, "utf8");
  const server = createServer({ key: readFileSync(key), cert: ca })
    .listen(0, address)
    .unref();
  await once(server, "listening");
  const issuer = `https://${address}:${(server.address() as AddressInfo).port}`;

  const directory = resolve(import.meta.dirname, "../../../../target/test-images/oidc-provider");
  const { default: Provider } = createRequire(`${directory}/`)("oidc-provider");
  const provider = new Provider(issuer, {
    clients: [
      {
        client_id: "shoal",
        client_secret: CLIENT_SECRET,
        redirect_uris: [`${dashboard}/login/callback`],
      },
    ],
    pkce: { required: () => true },
    claims: { email: ["email", "email_verified"], groups: ["groups"] },
    findAccount: (_: unknown, sub: string) => ({
      accountId: sub,
      claims: () => ({
        sub,
        email: `${sub}@example.com`,
        email_verified: true,
        groups: groups[sub],
      }),
    }),
  });
  server.on("request", provider.callback());
  return { issuer, ca, stop: () => server.close().closeAllConnections() };
}
