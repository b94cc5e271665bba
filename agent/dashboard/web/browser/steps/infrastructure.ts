import assert from "node:assert/strict";
import { ctl, setting, withNodeDown, writeFile } from "../cluster.ts";
import type { Dashboard } from "../dashboard.ts";
import type { startRelay } from "../relay.ts";

/** Compares the overview of a cluster with a database, and no backups, to `ctl status`. */
export async function seeUnprotected(ui: Dashboard) {
  // The command fails if the test machine's disk raises an alert.
  const status: string = await ctl("status").catch((error) => error.stdout);
  const findings = [
    ["no backup policy", "No backup policy", "Backups"],
    [
      "not covered by backups: volume shop_data",
      "Not covered by backups: volume shop_data",
      "shop_data",
    ],
    ["no notifiers", "No notifiers", "Alerts"],
  ] as const;

  for (const [line, title, page] of findings) {
    assert.ok(status.includes(line), status);
    await ui.visit("/");
    await ui.sees(/^(Not fully protected|Needs attention)$/);
    await ui.card("Protection").getByRole("link", { name: title }).click();
    await ui.page.getByRole("heading", { name: page, level: 1 }).waitFor();
  }
}

export async function backUpAndMove(ui: Dashboard) {
  await ui.link("Secrets").click();
  await ui.button("Create secret").click();
  await ui.field("Name").fill("backup-password");
  await ui.field("Value").fill("correct horse");
  await ui.confirm("Create");
  await ui.row("backup-password").waitFor();

  await ui.link("Volumes").click();
  await ui.link("shop_data").click();
  await ui.button("Back up").click();
  await ui.field("Repository").fill(`${setting("TEST_DIR")}/backups`);
  await ui.field("Password secret").selectOption("backup-password");
  await ui.dialog.getByRole("checkbox").uncheck();
  await ui.confirm("Back up");
  await ui.sees("Backup succeeded");

  await ui.button("Move").click();
  await ui.sees(/These services stop .* shop_db/);
  await ui.confirm("Move");
  await ui.sees("Move succeeded");
}

export async function listResources(ui: Dashboard) {
  const pages = {
    "/images": "m1, w1, w2",
    "/networks/shop_default": "task shop_web.1",
    "/events": "token:admin",
    "/ingress": "Valid",
  };
  for (const [path, expected] of Object.entries(pages)) {
    await ui.visit(path);
    await ui.sees(expected);
  }
  await ui.audit();

  await ui.visit("/networks");
  await ui.button("Check paths").click();
  await ui.sees("Reachable");

  await ui.visit("/alerts");
  await ui.button("Add notifier").click();
  await ui.field("Name").fill("ops");
  await ui.field("URL").fill("http://127.0.0.1:9/hook");
  await ui.field("Stacks").fill("shop");
  await ui.field("Also send alerts about nodes and the cluster").check();
  await ui.confirm("Add");
  await ui.sees("JSON webhook", ui.row("ops"));
  await ui.sees("All alerts of shop and the cluster", ui.row("ops"));
  await ui.button("Add silence").click();
  await ui.field("Comment").fill("maintenance");
  await ui.confirm("Add");
  await ui.sees("All alerts", ui.row("maintenance"));

  await ui.visit("/nodes");
  await ui.page.getByRole("img", { name: "Memory over time" }).locator("canvas").waitFor();
}

export async function drain(ui: Dashboard) {
  await ui.visit("/nodes/w1");
  await ui.button("Drain").click();
  await ui.confirm("Drain");
  await ui.sees(/^Drained$/);
  await ui.button("Activate").click();
  await ui.confirm("Activate");
  // The status is not "Ready" if the test machine's disk raises an alert.
  await ui.button("Drain").waitFor();
}

export async function loseConnection(ui: Dashboard, relay: Awaited<ReturnType<typeof startRelay>>) {
  await ui.visit("/configs");
  relay.disconnect();
  await ui.sees("This data is stale");
  await ctl("config", "create", "missed", writeFile("missed.conf", "text"));
  relay.reconnect();
  await ui.row("missed").waitFor();
  await ui.sees(/^Live$/);
}

export async function watchNodeFail(ui: Dashboard) {
  await ui.visit("/");
  const node = ui.card("Cluster map").getByRole("listitem").filter({ hasText: "w2" });
  await ctl("cluster", "update", "--node-down-after", "3s");
  await withNodeDown("w2", async () => {
    await ui.sees(/^Down$/, node);
    await ctl("cluster", "update", "--node-down-after", "60s");
    await ui.sees("Node down: w2", ui.card("Active alerts"));
    await ui.audit();
  });
  await node.getByText(/^Down$/).waitFor({ state: "detached" });
}
