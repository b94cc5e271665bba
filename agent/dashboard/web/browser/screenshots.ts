// Saves every view in both themes and at phone width, and checks each with axe.

import assert from "node:assert/strict";
import { cpSync } from "node:fs";
import { createToken, ctl, deploy, setting } from "./cluster.ts";
import { Dashboard, launchBrowser, SCREENSHOT_DIR } from "./dashboard.ts";
import { deployShowcase, LEDGER, shop } from "./showcase.ts";

const PATHS = [
  "alerts",
  "alerts/history",
  "events",
  "stacks",
  "stacks/shop/source",
  "stacks/shop/revisions",
  "services",
  "services/billing_mailer",
  "services/shop_api/settings",
  "services/shop_web/logs",
  "ingress",
  "networks",
  "networks/shop_default",
  "images",
  "secrets",
  "configs",
  "backups",
  "containers",
  "registries",
  "team",
  "team/sessions",
  "team/sso",
  "account",
  "tokens",
  "nodes",
  "nodes/w1",
  "stacks/shop",
  "services/shop_web",
  "volumes",
];

async function captureInteractions(ui: Dashboard) {
  await ui.visit("/volumes");
  await ui.link("shop_data").click();
  await ui.capture("volume");
  await ui.button("Move").click();
  await ui.capture("move");

  await ui.visit("/services/shop_web");
  await ui.link("shop_web.1").click();
  await ui.capture("task");
  await ui.link("Terminal").click();
  await ui.button("Connect").click();
  await ui.sees("/ #");
  await ui.page.keyboard.type("ls -l; ps\n");
  await ui.capture("terminal");

  await ui.visit("/services/shop_web/settings");
  await ui.button("Change the port of shop.example.com/").click();
  await ui.field("Container port").waitFor();
  await ui.capture("route-port");
  await ui.visit("/nodes");
  await ui.button("Add node").click();
  await ui.sees("get-shoal.sh");
  await ui.capture("add-node");
  await ui.button("Replace token").click();
  await ui.capture("replace-token");

  await ui.visit("/deploy/shop");
  await ui.edit(shop("2.5").replace("ports:", "prots:"));
  await ui.page.keyboard.press("Control+Home");
  await ui.sees("prots", ui.card("Problems"));
  await ui.capture("editor");
  await ui.edit(shop("2.4").replace("replicas: 6", "replicas: 8"));
  await ui.button("Review plan").click();
  await ui.dialog.waitFor();
  await ui.capture("plan");

  await ui.visit("/");
  await ui.capture("overview");
  await ui.page.keyboard.press("/");
  await ui.dialog.getByRole("combobox").fill("shop");
  await ui.capture("search");
}

/** Captures the catalog in tests/tests/dashboard/catalog/repository, up to the editor. */
async function captureCatalog(ui: Dashboard) {
  await ui.link("Browse the catalog").click();
  await ui.link("Notes").waitFor();
  await ui.capture("catalog");
  await ui.link("Broken").click();
  await ui.sees("This template cannot be used");
  await ui.capture("catalog-unavailable");

  await ui.visit("/catalog/notes");
  await ui.field("Domain").fill("notes.lan");
  await ui.field("Email").fill("alice@example.com");
  await ui.sees("<b>markup</b>");
  assert.equal(await ui.page.locator("a[href^=javascript]").count(), 0);
  await ui.capture("catalog-template");
  await ui.button("Continue").click();
  await ui.field("SMTP_HOST").fill("mail.example.com");
  await ui.capture("catalog-variables");
  await ui.button("Continue").click();
  await ui.button(".env").click();
  await ui.sees("SMTP_HOST=mail.example.com");
  await ui.capture("catalog-editor");

  await ui.visit("/catalog/notes");
  await ui.field("Discard that draft").waitFor();
  await ui.link("undeployed draft").click();
  await ui.button("Discard changes").click();
}

/** Gives shop_web the history of tests/tests/dashboard/month.rs, and follows a click on a chart. */
async function captureMonth(ui: Dashboard) {
  const id = await ctl("service", "inspect", "--format", "{{.ID}}", "shop_web");
  cpSync(setting("TEST_MONTH"), `${setting("TEST_DATA_DIR")}/usage-hours/${id}`);
  await ui.visit("/services/shop_web/metrics");
  await ui.field("Time range").selectOption("Last 30 days");
  await ui.row("10 OOM kills").waitFor();
  await ui.capture("metrics-30-days");

  await ui.page.getByRole("img", { name: "Errors over time" }).click();
  await ui.sees("No matching requests");
  assert.equal(await ui.field("Status").inputValue(), "5xx");
  await ui.capture("requests");
}

async function captureReadme(ui: Dashboard) {
  await ui.page.setViewportSize({ width: 1500, height: 1160 });
  await ui.visit("/stacks/shop");
  await ui.sees(/ ms$/, ui.card("Routes"));
  await ui.page.locator("canvas").first().waitFor();
  await ui.page.screenshot({ path: `${SCREENSHOT_DIR}/readme.png` });
}

async function captureOperations(ui: Dashboard) {
  await deploy("ledger", LEDGER, "--detach");
  const migration = ui.card("Operations").getByRole("row", { name: /^Migration of/ });
  await ui.visit("/stacks/ledger");
  await migration.waitFor();
  await ui.capture("operations");

  await ui.visit("/deploy/ledger");
  await ui.edit(LEDGER.replace("sleep 86400", "echo abandoned"));
  await ui.button("Review plan").click();
  await ui.dialog.locator("button[type=submit]").click();
  await ui.button("Stop waiting").waitFor();
  await ui.capture("operation-wait");
  await ui.button("Stop waiting").click();
  await ui.sees("you ended its wait");

  await ui.visit("/");
  await migration.getByRole("button", { name: "Cancel" }).click();
  await ui.confirm("Cancel operation");
  await ui.sees("Canceled the migration of service ledger_migrate", ui.dialog);
  await ui.capture("operation-canceled");
  await migration.waitFor({ state: "detached" });
  assert.doesNotMatch(await ctl("service", "inspect", "ledger_migrate"), /abandoned/);
}

/** Long names must not push the buttons of a route out of view. */
async function captureLongRoute(ui: Dashboard) {
  const host = "customer-documentation.staging.example.com";
  const service = `{image: busybox, command: sleep 3600, x-shoal-ingress: "${host}:8080"}`;
  await deploy("documentation-staging", `services: {static-frontend: ${service}}`, "--detach");
  await ui.visit("/ingress");
  await ui.sees(host, ui.card("Routes"));
  await ui.capture("ingress-long-names");
}

const browser = await launchBrowser();
try {
  const ui = await Dashboard.open(browser);
  await ui.capture("login");
  await ui.logIn(await createToken("alice", "admin"));
  await ui.capture("empty");
  await captureCatalog(ui);
  await deployShowcase();
  for (const path of PATHS) {
    await ui.visit(`/${path}`);
    await ui.capture(path.replaceAll("/", "-"));
  }
  await captureInteractions(ui);
  await captureMonth(ui);
  await captureReadme(ui);
  await captureOperations(ui);
  await captureLongRoute(ui);
  assert.deepEqual(ui.errors, []);
} finally {
  await browser.close();
}
