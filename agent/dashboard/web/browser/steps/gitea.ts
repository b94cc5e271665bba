// Turns the Dockerfile that tests/tests/git_source/results.rs has pushed to Gitea into a site.

import assert from "node:assert/strict";
import { once } from "node:events";
import { get } from "node:https";
import { text } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";
import { createToken, ctl, setting } from "../cluster.ts";
import { Dashboard, type Steps } from "../dashboard.ts";

const SITE_TIMEOUT_MS = 60_000;
const POLL_INTERVAL_MS = 250;

/** Requests the site, trusting only the cluster's CA. */
async function visitSite(host: string, ca: string): Promise<string> {
  const { hostname } = new URL(setting("TEST_URL"));
  const request = get({ hostname, servername: host, headers: { host }, ca, agent: false });
  const [response] = await once(request, "response");
  return `${response.statusCode} ${(await text(response)).trim()}`;
}

async function awaitPage(host: string, expected: string) {
  const deadline = Date.now() + SITE_TIMEOUT_MS;
  let page = "";
  while (page !== expected && Date.now() < deadline) {
    await setTimeout(POLL_INTERVAL_MS);
    page = await ctl("ingress", "ca")
      .then((ca) => visitSite(host, ca))
      .catch(String);
  }
  assert.equal(page, expected);
}

async function awaitSync(ui: Dashboard) {
  await ui.visit("/stacks/shop/git");
  await ui.sees(/^Synced$/);
}

export const steps: Steps = {
  "deploy a Dockerfile with one form": async (ui) => {
    await ui.button("Deploy from Git").first().click();
    await ui.field("Stack name").fill("shop");
    await ui.field("Repository URL").fill(setting("TEST_GIT_URL"));
    await ui.field("Access token").fill(setting("TEST_READ_TOKEN"));
    await ui.field("Domain").fill("shop.localhost");
    await ui.field("Container port").fill("8000");
    await ui.field("Variables").fill("GREETING=hello");
    await ui.field("Status token").fill(setting("TEST_STATUS_TOKEN"));
    await ui.field("Git server").selectOption("Gitea or Forgejo");
    await ui.capture("gitea-create");
    await ui.confirm("Deploy");

    await ui.sees(/^Synced$/);
    await awaitPage("shop.localhost", "200 hello");
    assert.equal(await ui.link("shop.localhost").getAttribute("href"), "https://shop.localhost");
    await ui.capture("gitea-synced");
  },

  "store a variable that reaches the site": async (ui) => {
    await ui.visit("/services/shop_web/settings");
    await ui.button("Add variable").click();
    await ui.field("Name").fill("AUDIENCE");
    await ui.field("Value").fill("world");
    await ui.confirm("Review");
    await ui.confirm("Save and sync");
    await awaitPage("shop.localhost", "200 hello world");
    await awaitSync(ui);
  },

  "add a domain with its grant": async (ui) => {
    await ui.visit("/services/shop_web/settings");
    await ui.button("Add domain").click();
    await ui.field("Domain").fill("store.localhost");
    await ui.confirm("Review");
    await ui.sees("the grant domain=store.localhost", ui.dialog);
    await ui.capture("gitea-domain");
    await ui.confirm("Save and sync");
    await awaitPage("store.localhost", "200 hello world");
    await awaitSync(ui);

    await ui.link("Edit").click();
    await ui.button("shoal.override.yaml").click();
    await ui.sees("store.localhost:8000", ui.page.getByRole("textbox", { name: "shoal.override" }));
  },

  "remove the form's domain": async (ui) => {
    await ui.visit("/services/shop_web/settings");
    await ui.button("Remove shop.localhost/").click();
    await ui.confirm("Review");
    await ui.confirm("Save and sync");
    await ui.button("Remove shop.localhost/").waitFor({ state: "detached" });
    await awaitSync(ui);
    await awaitPage("store.localhost", "200 hello world");
  },

  "list the source when its admin is revoked": async (ui) => {
    const browser = ui.page.context().browser();
    assert(browser);
    const other = await Dashboard.open(browser);
    await other.logIn(await createToken("successor", "admin"));
    await other.visit("/tokens");
    const row = other.page.getByRole("row", { name: /^admin / });
    await row.getByRole("button", { name: "Revoke" }).click();
    await other.confirm("Revoke");
    await other.dialog.getByRole("link", { name: "shop" }).waitFor();
  },
};
