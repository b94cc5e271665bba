import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { ctl, deploy } from "../cluster.ts";
import type { Dashboard } from "../dashboard.ts";

const MARKUP = "<img src=x onerror=alert(1)>";

const SHOP = `services:
  web:
    image: busybox
    command: [sh, -c, "echo '${MARKUP}'; echo ready; exec httpd -f"]
    init: true
    environment: {PASSWORD: hunter2}
    ports: ["8080:80"]
    depends_on: [db]
    x-shoal-ingress: [{host: shop.test, port: 80, tls: internal}]
    deploy:
      labels: {note: "${MARKUP}"}
  db:
    image: busybox
    command: sleep 3600
    init: true
    volumes: ["data:/data"]
volumes:
  data:
`;

const QUEUE = `services:
  worker:
    image: busybox
    command: [sh, -c, "exec sleep 3600"]
    init: true
    deploy:
      placement: {constraints: [node.role==manager]}
      update_config: {failure_action: continue, monitor: 100ms}
      rollback_config: {monitor: 100ms}
`;

const CRASH_LOOP_ALERT = "Service queue_worker keeps failing";

export async function deployFromEditor(ui: Dashboard) {
  await ui.link("Deploy a stack").click();
  await ui.field("Stack name").fill("shop");
  await ui.edit(SHOP.replace("ports:", "prots:"));
  await ui.sees("compose.yaml:7:5", ui.card("Problems"));
  await ui.page.locator(".cm-lintRange-error", { hasText: "prots" }).waitFor();
  await ui.audit();

  await ui.edit(SHOP);
  await ui.page.locator(".cm-lintRange-error").waitFor({ state: "detached" });
  await ui.button("Add file").click();
  await ui.field("Path").fill("notes.txt");
  await ui.confirm("Add");
  await ui.button("Rename file").click();
  await ui.field("New path").fill("app.conf");
  await ui.confirm("Rename");
  await ui.button("app.conf").waitFor();
  await ui.button("Delete file").click();
  await ui.confirm("Delete");
  await ui.button("app.conf").waitFor({ state: "detached" });
  // The draft survives a visit to another page.
  await ui.link("Nodes").click();
  await ui.page.goBack();
  await ui.button("Review plan").click();
  await ui.sees("shop_db", ui.dialog);
  await ui.audit();
  await ui.confirm("Deploy");

  await ui.sees(/^Complete$/, ui.card("Rollout of revision 1"));
  await ui.sees("8080:80/tcp");
  await ui.page.getByRole("img", { name: "shop_web depends on shop_db" }).waitFor();
  await ui.audit();
}

export async function scale(ui: Dashboard) {
  await ui.page.keyboard.press("/");
  await ui.dialog.getByRole("combobox").fill("service web");
  await ui.page.keyboard.press("Enter");
  await ui.button("Scale").click();
  await ui.field("Replicas").waitFor();
  await ui.page.keyboard.type("3");
  await ui.confirm("Scale");
  await ui.sees("3 / 3");
  await ui.link("Settings").click();
  await ui.sees(`note=${MARKUP}`);
}

export async function readLogs(ui: Dashboard) {
  await ui.link("Logs").click();
  const log = ui.page.getByRole("log");
  for (const expected of ["shop_web.1", "shop_web.2", "shop_web.3", MARKUP])
    await ui.sees(expected, log);
  assert.equal(await log.locator("img").count(), 0);
  await ui.sees("6 lines");

  await ui.field("Search logs").fill("READY");
  await ui.sees("3 lines · search complete");
  await ui.audit();
  const [download] = await Promise.all([
    ui.page.waitForEvent("download"),
    ui.button("Download").click(),
  ]);
  assert.match(await text(await download.createReadStream()), /^(\S+ shop_web\.\d \| ready\n){3}$/);

  await ui.button("Regular expression").click();
  await ui.sees("No matching lines");
  await ui.field("Search logs").fill("^(<img|ready)");
  await ui.sees("6 lines · search complete");
  await ui.field("Search logs").fill("(");
  await ui.sees("invalid search pattern");

  await ctl("exec", "shop_web.1", "sh", "-c", "seq 21000 >/proc/1/fd/1");
  await ui.visit("?range=all");
  await ui.sees("Newest 20,000 of 21,006 lines");
  await ui.sees(/^21000$/, log);
  await ui.button("Follow").click();
  await ui.sees("paused");
  await log.evaluate((element) => element.scrollTo(0, 0));
  await ui.sees(/^1001$/, log);

  await ui.field("Time range").selectOption("Custom range");
  await ui.field("To").fill("2020-01-01T00:00");
  await ui.sees("No log lines in this period");
}

export async function useTerminal(ui: Dashboard) {
  await ui.link("Terminal").click();
  const onWorker = await ui.page
    .locator("option", { hasText: / on w\d/ })
    .first()
    .textContent();
  await ui.field("Task").selectOption(onWorker);
  await ui.button("Connect").click();
  await ui.sees("/ #");
  await ui.page.keyboard.type("echo $((6*7))$PASSWORD\n");
  await ui.sees("42hunter2");
  await ui.audit();
  await ui.page.keyboard.type("exit 7\n");
  await ui.sees("process exited with code 7");
}

export async function breakAndRollBack(ui: Dashboard) {
  await ui.button("Use the dark theme").click();
  await deploy("queue", QUEUE, "--detach");
  await ui.visit("/stacks/queue");
  await ui.sees("1 / 1");
  await ui.link("Edit").click();
  await ui.sees("exec sleep 3600");
  await ui.edit(QUEUE.replace("exec sleep 3600", "echo no database; exit 3"));
  await ui.button("Review plan").click();
  await ui.confirm("Deploy");

  await ui.visit("/services/queue_worker");
  await ui.sees("Crash loop", ui.page.locator(".page-header"));
  await ui.sees("no database", ui.card("Problems"));
  await ui.sees(CRASH_LOOP_ALERT);

  await ui.visit("/stacks/queue/revisions");
  await ui.sees(/^\+ .*no database/, ui.card("Changes in revision 2"));
  await ui.button("Roll back").click();
  await ui.sees("the data in volumes stay as they are");
  await ui.audit();
  await ui.confirm("Roll back");
  await ui.sees(/^Complete$/, ui.card("Rollout of revision 3"));

  // The alert lasts for another minute, but the service no longer crashes.
  await ui.visit("/services/queue_worker");
  await ui.sees("Recovering", ui.page.locator(".page-header"));
  await ui.sees(CRASH_LOOP_ALERT);
}

const BROKEN = `services:
  site: {image: busybox, command: httpd -f, init: true, x-shoal-ingress: "broken.test:3000"}
  sick:
    image: busybox
    command: sleep 3600
    init: true
    healthcheck: {test: "wget -qO- http://127.0.0.1:81/", interval: 200ms, retries: 1}
`;

export async function explainOutages(ui: Dashboard) {
  await deploy("broken", BROKEN, "--detach");
  await ui.visit("/services/broken_sick");
  await ui.sees("wget -qO- http://127.0.0.1:81/", ui.card("Problems"));
  await ui.sees(/exit code 1 +wget.*Connection refused/, ui.card("Problems"));
  await ui.sees("See the health check's command and output on this page.");
  await ui.visit("/services/broken_site");
  await ui.sees("port 3000 refuses connections", ui.card("Routes"));
  await ctl("stack", "rm", "broken");
}

export async function restart(ui: Dashboard) {
  await ui.visit("/services/queue_worker");
  for (const action of ["Restart", "Roll back"]) {
    await ui.sees("Running", ui.row("queue_worker.1"));
    const task = await ui.link("queue_worker.1").first().getAttribute("href");
    await ui.button(action).click();
    await ui.confirm(action);
    await ui.page.locator(`[href="${task}"]`).waitFor({ state: "detached" });
  }
  await ui.visit("/stacks/queue");
  await ui.button("Stop").click();
  await ui.confirm("Stop");
  await ui.sees("Stopped", ui.row("worker"));

  // A stop resolves the alert, but only when the leader next evaluates the alerts.
  await ui.link("queue_worker").click();
  await ui.page.getByRole("heading", { name: "queue_worker", level: 1 }).waitFor();
  await ui.page.getByText(CRASH_LOOP_ALERT).waitFor({ state: "detached" });
  await ui.visit("/stacks/queue");
  await ui.page.getByRole("heading", { name: "queue", exact: true }).waitFor();
  await ui.button("Start").click();
  await ui.confirm("Start");
  await ui.sees("Running", ui.row("worker"));
}
