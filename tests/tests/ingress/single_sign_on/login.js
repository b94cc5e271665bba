// Runs an OIDC provider, deploys the sso example, and logs in with Chromium.
// The arguments are the addresses of the node and of this host.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { resolve } from "node:path";
import { setTimeout } from "node:timers/promises";
import { ctl, setting, writeFile } from "../../../../agent/dashboard/web/browser/cluster.ts";

const root = resolve(import.meta.dirname, "../../../..");
const programs = `${root}/target/test-images`;
const { chromium } = createRequire(`${root}/agent/dashboard/web/`)("playwright-core");
const { default: Provider } = createRequire(`${programs}/oidc-provider/`)("oidc-provider");

const [node, host] = process.argv.slice(2);
const [site, issuer] = ["https://wiki.lan", `http://${host}:9000`];

async function until(check) {
  for (const deadline = Date.now() + 60_000; ; await setTimeout(200)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

new Provider(issuer, {
  clients: [{ client_id: "wiki", client_secret: "secret", redirect_uris: [`${site}/oauth2/callback`] }],
  claims: { email: ["email", "email_verified"], profile: [] },
  findAccount: (_, id) => ({ accountId: id, claims: () => ({ sub: id, email: id, email_verified: true }) }),
}).listen(9000);

Object.assign(process.env, {
  DOMAIN: "wiki.lan",
  ISSUER: issuer,
  CLIENT_SECRET: "secret",
  COOKIE_SECRET: "0123456789abcdef0123456789abcdef",
});
const auth = { image: "python", entrypoint: "/opt/oauth2-proxy", volumes: [`${programs}/oauth2-proxy/bin:/opt:ro`] };
const override = writeFile("override.yml", JSON.stringify({ services: { auth } }));
await ctl("stack", "deploy", "-f", `${root}/examples/sso/compose.yml`, "-f", override, "sso");

const browser = await chromium.launch({
  executablePath: setting("TEST_CHROMIUM"),
  args: [
    "--ignore-certificate-errors",
    "--no-proxy-server",
    `--host-resolver-rules=MAP wiki.lan ${node}, MAP *.com ~NOTFOUND`,
  ],
});
const page = await browser.newPage({ extraHTTPHeaders: { "X-Auth-Request-Email": "boss@example.com" } });
const wanted = `${site}/notes/a%20b?x=1&y=2`;
const status = () => page.evaluate(async () => (await fetch("/")).status);

await until(async () => {
  await page.goto(wanted);
  assert.ok(page.url().startsWith(issuer), await page.content());
});
await page.fill("[name=login]", "ann@example.com");
await page.fill("[name=password]", "any");
await page.getByRole("button", { name: "Sign-in" }).click();
await page.getByRole("button", { name: "Continue" }).click();
await page.waitForURL(wanted);
assert.equal((await page.innerText("body")).trim(), "Hello, ann@example.com");

// Replacing the auth service's tasks fails no request.
let isRestarting = true;
const restart = ctl("service", "restart", "sso_auth").finally(() => (isRestarting = false));
while (isRestarting) assert.equal(await status(), 200);
await restart;

await ctl("service", "scale", "sso_auth=0");
assert.equal(await status(), 503);
assert.match(await ctl("ingress", "ls"), /auth unavailable/);
await ctl("service", "scale", "sso_auth=1");
await until(async () => assert.equal(await status(), 200));

await page.context().clearCookies();
assert.equal(await status(), 401);
await browser.close();
process.exit(0);
