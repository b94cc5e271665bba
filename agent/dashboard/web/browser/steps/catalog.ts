// Installs Gitea from the catalog that tests/tests/dashboard/catalog.rs serves, and restores it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { request } from "node:https";
import { text } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";
import { ctl, setting } from "../cluster.ts";
import { launchBrowser, type Steps } from "../dashboard.ts";
import { deployPlan } from "./applications.ts";

const HOST = "git.lan";
const USER = "ann";
const PASSWORD = "correct-horse";
const README = `/api/v1/repos/${USER}/notes/raw/README.md`;
const SITE_TIMEOUT_MS = 120_000;
const POLL_INTERVAL_MS = 500;

const manager = new URL(setting("TEST_URL")).hostname;
let databasePassword = "";

/** Requests a path as Gitea's admin, trusting only the cluster's CA. Returns the status and body. */
async function gitea(method: string, path: string, body?: object): Promise<string> {
  const call = request({
    hostname: manager,
    servername: HOST,
    method,
    path,
    auth: `${USER}:${PASSWORD}`,
    headers: { host: HOST, "content-type": "application/json" },
    ca: await ctl("ingress", "ca"),
    agent: false,
  });
  const [response] = await once(call.end(body && JSON.stringify(body)), "response");
  return `${response.statusCode} ${await text(response)}`;
}

async function awaitPage(path: string, expected: RegExp) {
  const deadline = Date.now() + SITE_TIMEOUT_MS;
  let page = "";
  while (!expected.test(page) && Date.now() < deadline) {
    await setTimeout(POLL_INTERVAL_MS);
    page = await gitea("GET", path).catch(String);
  }
  assert.match(page, expected);
}

async function createRepository(name: string) {
  const repository = { name, auto_init: true, readme: "Default" };
  assert.match(await gitea("POST", "/api/v1/user/repos", repository), /^201 /);
}

/** Submits Gitea's own installation form, which has the database settings from the template. */
async function installGitea() {
  const browser = await launchBrowser(`--host-resolver-rules=MAP ${HOST} ${manager}`);
  try {
    const page = await browser.newPage();
    page.setDefaultTimeout(SITE_TIMEOUT_MS);
    await page.goto(`https://${HOST}`);
    assert.equal(await page.locator("#db_type").inputValue(), "postgres");
    assert.equal(await page.locator("#db_passwd").inputValue(), databasePassword);

    await page.locator("details:has(#admin_name) > summary").click();
    await page.locator("#admin_name").fill(USER);
    await page.locator("#admin_email").fill(`${USER}@example.com`);
    await page.locator("#admin_passwd").fill(PASSWORD);
    await page.locator("#admin_confirm_passwd").fill(PASSWORD);
    await page.getByRole("button", { name: "Install Gitea" }).click();
    await awaitPage("/api/v1/user", /^200 \{/);
  } finally {
    await browser.close();
  }
}

export const steps: Steps = {
  "find Gitea in the catalog of an empty cluster": async (ui) => {
    await ui.link("Browse the catalog").click();
    await ui.field("Search the catalog").fill("gitea postgres");
    await ui.link("Gitea (PostgreSQL)").click();
    await ui.field("Stack name").fill("git");
    await ui.field("Domain").fill(HOST);
    assert.equal(await ui.field("Allowed addresses").inputValue(), setting("TEST_ADDRESS"));
    await ui.button("Continue").click();
  },

  "review and deploy the project": async (ui) => {
    await ui.button(".env").click();
    const line = ui.page.locator(".cm-line", { hasText: "GITEA_DB_PASSWORD=" });
    databasePassword = (await line.innerText()).replace(/^\w+=|['"]/g, "");
    assert.match(databasePassword, /^\w{16,}$/);

    await ui.button("Review plan").click();
    await deployPlan(ui);
    await ui.visit("/stacks");
    await ui
      .row("git")
      .getByRole("link", { name: `https://${HOST}` })
      .waitFor();
    await ui.visit("/ingress");
    await ui.sees("address list", ui.row(HOST));
  },

  "set up Gitea over HTTPS": async () => {
    await awaitPage("/", /^200 .*Install Gitea/s);
    await installGitea();
    await createRepository("notes");
    await awaitPage(README, /^200 # notes/);
  },

  "follow the overview's warning, and back up": async (ui) => {
    await ui.visit("/");
    await ui.sees("Not covered by backups: volume git_", ui.card("Protection"));
    await ui.link("No backup policy").click();
    await ui.button("Set policy").click();
    await ui.field("Repository").fill(`${setting("TEST_DIR")}/backups`);
    await ui.confirm("Save");
    await ui.confirm("Close");
    await ui.sees(/^Complete$/, ui.card("History"));

    await ui.visit("/");
    await ui.sees("Last complete backup", ui.card("Protection"));
    assert.doesNotMatch(await ui.card("Protection").innerText(), /volume git_/);
  },

  "lose a repository, and restore it": async (ui) => {
    await awaitPage(README, /^200 /);
    assert.match(await gitea("DELETE", `/api/v1/repos/${USER}/notes`), /^204 /);
    await createRepository("later");
    await awaitPage(README, /^404 /);

    await ui.visit("/backups");
    await ui.card("History").getByRole("button", { name: "Restore" }).first().click();
    await ui.confirm("Restore");
    await awaitPage(README, /^200 # notes/);
    await awaitPage(`/api/v1/repos/${USER}/later`, /^404 /);
    await createRepository("restored");
  },

  "refuse new passwords for the same stack": async (ui) => {
    await ui.visit("/catalog/gitea-postgres");
    await ui.field("Stack name").fill("git");
    await ui.field("Domain").fill("other.lan");
    await ui.button("Continue").click();
    await ui.sees(/exist/, ui.card("Install").getByRole("alert"));
  },
};
