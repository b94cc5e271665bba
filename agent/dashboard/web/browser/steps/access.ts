import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { createToken, ctl, setting } from "../cluster.ts";
import type { Dashboard } from "../dashboard.ts";

async function assertNotOffered(ui: Dashboard, path: string, actions: string[]) {
  await ui.visit(path);
  await ui.page.getByRole("heading", { level: 1, name: path.split("/").at(-1) }).waitFor();
  for (const action of actions) {
    assert.equal(
      await ui.button(action).or(ui.link(action)).count(),
      0,
      `${path} offers ${action}`,
    );
  }
}

export async function logIn(ui: Dashboard, token: string) {
  await ui.field("API token").fill("wrong");
  await ui.button("Log in").click();
  await ui.page.getByRole("alert").waitFor();
  await ui.audit();
  await ui.logIn(token);
  await ui.sees("w2", ui.card("Cluster map"));
  assert.equal(await ui.page.evaluate(() => document.cookie), "");
}

export async function viewerLimits(ui: Dashboard) {
  await ui.link("Tokens").click();
  await ui.button("Create token").click();
  await ui.field("Name").fill("guest");
  await ui.field("Role").selectOption("Deployer");
  await ui.field("Stacks").fill("shpo");
  await ui.sees("No stack is named shpo");
  await ui.field("Role").selectOption("Viewer");
  assert.equal(await ui.field("Stacks").inputValue(), "shpo");
  await ui.field("Stacks").clear();
  await ui.confirm("Create");
  const token = await ui.dialog.locator("pre").innerText();
  await ui.confirm("Done");
  await ui.sees("All stacks", ui.row("guest"));
  await ui.button("Log out").click();
  await ui.logIn(token);

  await assertNotOffered(ui, "/stacks", ["Deploy a stack", "Tokens"]);
  await assertNotOffered(ui, "/stacks/queue", ["Edit", "Remove", "Roll back", "Source"]);
  await assertNotOffered(ui, "/nodes/m1", ["Drain", "Shell"]);
  await assertNotOffered(ui, "/secrets", ["Create secret", "Replace", "Remove"]);
  await assertNotOffered(ui, "/services/shop_web", ["Scale", "Restart", "Terminal"]);
  await ui.link("Settings").click();
  await ui.page.getByText("1 variable").click();
  await ui.sees("PASSWORD=<redacted>");

  await ctl("token", "revoke", "guest");
  await ui.sees("Your session has ended");
}

export async function deployerLimits(ui: Dashboard) {
  await ui.logIn(await createToken("ci", "deployer", "--stack", "que*"));
  await assertNotOffered(ui, "/stacks/shop", ["Edit", "Logs", "Tokens"]);
  await ui.visit("/stacks/queue/logs");
  await ui.page.getByRole("log").waitFor();
  await ui.visit("/services/queue_worker/terminal");
  await ui.button("Connect").click();
  await ui.sees("/ #");
  await ui.visit("/stacks/queue/source");
  await ui.sees("exec sleep 3600");
  await ui.button("Remove").click();
  await ui.sees("Its volumes and host paths are kept", ui.dialog);
  // The rollback has restored the files that ctl deployed, so the removal needs no consent.
  await ui.field("Type queue to confirm").fill("queue");
  await ui.confirm("Remove");
  await ui.row("shop").waitFor();
}

/** Changes the permissions of the deployer whose page is open. */
export async function followAccess(ui: Dashboard) {
  const update = (...flags: string[]) => ctl("token", "update", "ci", ...flags);
  await update("--stack-add", "shop");
  await ui.visit("/stacks/shop");
  await ui.link("Edit").click();
  await ui.edit("# an undeployed draft");
  await ui.visit("/services/shop_web/settings");

  await update("--role", "viewer");
  await ui.sees("ci · Viewer");
  await ui.page.getByText("1 variable").click();
  await ui.sees("PASSWORD=<redacted>");
  await update("--stack-rm", "shop");
  await ui.sees("does not exist");

  await update("--role", "deployer", "--stack-add", "shop");
  await ui.sees("ci · Deployer");
  await ui.visit("/deploy/shop");
  await ui.sees("services:");
}

export async function useLoginLink(ui: Dashboard) {
  const server = spawn(setting("TEST_CTL"), ["dashboard"], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  try {
    const [link] = await once(createInterface(server.stdout), "line", {
      signal: AbortSignal.timeout(60_000),
    });
    await ui.page.goto(link);
    await ui.sees("w1", ui.card("Cluster map"));
    assert.doesNotMatch(ui.page.url(), /login=/);

    await ui.button("Log out").click();
    await ui.sees("Each login link works once");
    await ui.page.goto(link);
    await ui.page.getByRole("alert").waitFor();
  } finally {
    server.kill();
  }
}
