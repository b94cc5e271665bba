// Connects the cluster to real servers: notifiers, a bucket, a registry and a login provider.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, type RequestListener, request } from "node:http";
import type { AddressInfo } from "node:net";
import { dirname } from "node:path";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import { ctl, deploy, setting, writeFile } from "../cluster.ts";
import { Dashboard, launchBrowser, type Steps } from "../dashboard.ts";
import { CLIENT_SECRET, startProvider } from "../oidc.ts";

const DOMAIN = "shoal.lan";
const MINIO = { address: `${setting("TEST_ADDRESS")}:9000`, user: "admin", key: "secret-key" };

const app = (node: string) => `services:
  app:
    image: busybox
    command: sh -c 'echo kept >/data/note; exec sleep 3600'
    stop_grace_period: 0s
    volumes: ["data:/data"]
    deploy: {placement: {constraints: [node.hostname==${node}]}}
volumes:
  data:
`;

/** Runs the MinIO client, for which the server is "s3". */
async function mc(line: string): Promise<string> {
  const env = {
    HOME: setting("TEST_DIR"),
    PATH: process.env.PATH,
    MC_HOST_s3: `http://${MINIO.user}:${MINIO.key}@${MINIO.address}`,
  };
  const program = `${setting("TEST_MINIO_PROGRAMS")}/mc`;
  return (await promisify(execFile)(program, line.split(" "), { env })).stdout;
}

/** Starts an HTTP server on the browser's host, and returns its URL. */
async function serve(listener: RequestListener): Promise<string> {
  const server = createServer(listener).listen(0, setting("TEST_ADDRESS")).unref();
  await once(server, "listening");
  const { address, port } = server.address() as AddressInfo;
  return `http://${address}:${port}`;
}

/** Starts a proxy that refuses writes with parameters. Without one, MinIO's locks do not count. */
function startBucketProxy(): Promise<string> {
  return serve((incoming, response) => {
    const { method = "", url = "", headers } = incoming;
    const isRead = ["GET", "HEAD"].includes(method);
    if (!isRead && url.includes("?")) return response.writeHead(403).end();

    const forwarded = request(`http://${MINIO.address}${url}`, { method, headers }, (answer) => {
      answer.pipe(response.writeHead(answer.statusCode ?? 502, answer.headers));
    });
    return incoming.pipe(forwarded.on("error", () => response.destroy()));
  });
}

/** Starts an HTTP server that records the latest body for each path. It refuses /broken. */
async function startReceiver() {
  const bodies = new Map<string, string>();
  const url = await serve(async (incoming, response) => {
    bodies.set(incoming.url ?? "", await text(incoming));
    response.writeHead(incoming.url === "/broken" ? 503 : 204).end();
  });
  return { url, bodies };
}

/** Adds a notifier, and starts to test it. */
async function addNotifier(ui: Dashboard, name: string, format: string, url: string) {
  await ui.button("Add notifier").click();
  await ui.field("Name").fill(name);
  await ui.field("URL").fill(url);
  await ui.field("Format").selectOption(format);
  if (format === "Email") await ui.field("Email recipients").fill("ops@example.com");
  await ui.confirm("Add");
  await ui.row(name).getByRole("button", { name: "Test" }).click();
}

/** Opens a terminal in a debug container, which must see the files of the task. */
async function debug(ui: Dashboard, service: string, image: string) {
  await ui.visit(`/services/${service}/terminal`);
  await ui.field("Debug image").fill(image);
  await ui.button("Connect").click();
  await ui.sees("/ #");
  await ui.page.keyboard.type("echo $(cat $TARGET_ROOT/data/note)-$((6*7))\n");
  await ui.sees("kept-42");
}

/** Opens `url` in a browser without cookies, in which the domain leads to the ingress of a worker. */
async function onDomain(url: string, work: (remote: Dashboard) => Promise<unknown>) {
  const worker = await ctl("node", "inspect", "--format", "{{.Status.Addr}}", "w1");
  const browser = await launchBrowser(`--host-resolver-rules=MAP ${DOMAIN} ${worker}`);
  try {
    const remote = await Dashboard.open(browser, url);
    // The provider's pages import a web font.
    await remote.page.route(/^https:\/\/[^/]*\.com\//, (route) => route.abort());
    await remote.run({ [`  on ${DOMAIN}`]: work });
  } finally {
    await browser.close();
  }
}

export const steps: Steps = {
  "test each kind of notifier": async (ui) => {
    const { url, bodies } = await startReceiver();
    const [ntfy, token] = [setting("TEST_NTFY"), setting("TEST_NTFY_TOKEN")];
    await ui.visit("/alerts");
    for (const [name, format, address] of [
      ["to-hook", "JSON webhook", `${url}/hook`],
      ["to-slack", "Slack", `${url}/slack`],
      ["to-monitor", "Heartbeat", `${url}/ping`],
      ["to-phone", "ntfy", `http://:${token}@${ntfy}/alerts`],
      ["to-mailbox", "Email", "smtp://127.0.0.1"],
    ] as const) {
      await addNotifier(ui, name, format, address);
      await ui.confirm("Send");
      await ui.sees(`${name} accepted the test message`);
    }

    assert.match(JSON.stringify(JSON.parse(bodies.get("/hook") ?? "")), /test/i);
    assert.match(JSON.parse(bodies.get("/slack") ?? "").text, /test/i);
    assert.ok(bodies.has("/ping"));
    const headers = { authorization: `Bearer ${token}` };
    const topic = await fetch(`http://${ntfy}/alerts/json?poll=1`, { headers });
    assert.match(await topic.text(), /"title":"[^"]*test message"/);
    assert.match(readFileSync(setting("TEST_MAIL"), "utf8"), /ops@example\.com .*test/i);

    await addNotifier(ui, "to-broken", "JSON webhook", `${url}/broken`);
    await ui.button("Send").click();
    await ui.sees("503", ui.dialog);
    await ui.confirm("Cancel");
    await ui.sees("Failing", ui.row("to-broken"));
    await ui.capture("notifiers");
  },

  "back up to a locked bucket": async (ui) => {
    await mc("mb --with-lock s3/backups");
    await mc("retention set --default compliance 30d s3/backups");
    await deploy("notes", app("w1"));

    await ui.link("Backups").click();
    await ui.button("Set policy").click();
    await ui.field("Repository").fill(`s3:${await startBucketProxy()}/backups`);
    await ui
      .field("S3 credentials")
      .fill(`AWS_ACCESS_KEY_ID=${MINIO.user}\nAWS_SECRET_ACCESS_KEY=${MINIO.key}`);
    await ui.confirm("Save");
    await ui.confirm("Close");
    await ui.sees("Locked (compliance mode, 30 days)");
    await ui.sees("Complete", ui.card("History"));
    await ui.capture("backups-bucket");

    assert.match(await mc("retention info --recursive --json s3/backups"), /COMPLIANCE/);
  },

  "debug with the image of a registry that needs a login": async (ui) => {
    await deploy("near", app("m1"));
    await ui.link("Registries").click();
    await ui.button("Add login").click();
    await ui.field("Registry").fill(setting("TEST_REGISTRY"));
    await ui.field("User name").fill("ann");
    await ui.field("Password or access token").fill("pass");
    await ui.confirm("Save");
    await debug(ui, "near_app", `${setting("TEST_REGISTRY")}/private:1`);
  },

  "debug with an image that only the manager has": async (ui) => {
    await deploy("far", app("w2"));
    // Nothing listens at this registry.
    const image = "127.0.0.1:9/tools:1";
    const dockerfile = writeFile("tools/Dockerfile", "FROM busybox\nCOPY Dockerfile /tools\n");
    await ctl("build", "-t", image, dirname(dockerfile));
    await debug(ui, "far_app", image);
  },

  "log in on a published domain, with a link and through a provider": async (ui) => {
    await ctl("dashboard", "publish", DOMAIN);
    await ui.link("Ingress").click();
    await ui.sees("Valid", ui.card("Dashboard and API"));

    await ui.link("Team").click();
    await ui.button("Invite").click();
    await ui.field("Name").fill("ann");
    await ui.field("Role").selectOption("Viewer");
    await ui.confirm("Create link");
    const link = await ui.dialog.locator("pre").innerText();
    await ui.confirm("Done");
    assert.equal(new URL(link).origin, `https://${DOMAIN}`);
    await onDomain(link, async (ann) => {
      await ann.button("Log in").click();
      await ann.sees("ann · Viewer");
      await ann.sees(/^Live$/);
    });

    const provider = await startProvider(`https://${DOMAIN}`, { cat: ["ops"] });
    await ui.link("SSO").click();
    await ui.button("Connect a provider").click();
    await ui.field("Issuer URL").fill(provider.issuer);
    await ui.field("Client ID").fill("shoal");
    await ui.field("Client secret").fill(CLIENT_SECRET);
    await ui.field("Required claims").fill("groups=ops");
    await ui.field("Role").selectOption("Admin");
    await ui.dialog.getByText("More options").click();
    await ui.field("Name on the login button").fill("Example ID");
    await ui.field("CA certificates").fill(provider.ca);
    await ui.confirm("Save");
    await onDomain(`http://${DOMAIN}/stacks`, async (cat) => {
      await cat.button("Log in with Example ID").click();
      await cat.page.fill("[name=login]", "cat");
      await cat.page.fill("[name=password]", "any");
      await cat.button("Sign-in").click();
      await cat.button("Continue").click();
      await cat.sees("cat@example.com · Admin");
      await cat.sees(/^Live$/);
      assert.equal(cat.page.url(), `https://${DOMAIN}/stacks`);
    });
    provider.stop();
  },
};
