import assert from "node:assert/strict";
import { once } from "node:events";
import { get } from "node:https";
import { text } from "node:stream/consumers";
import { ctl, deploy, setting } from "../cluster.ts";
import type { Steps } from "../dashboard.ts";
import { deployPlan } from "./applications.ts";

const HOST = "blog.localhost";
const SITE = `services:
  web:
    image: busybox
    command: [sh, -c, "echo welcome >index.html; exec httpd -f"]
    init: true
`;

let ca = "";

/** Requests the site, trusting only the downloaded CA. */
async function visitSite(): Promise<string> {
  const { hostname } = new URL(setting("TEST_URL"));
  const request = get({ hostname, servername: HOST, headers: { host: HOST }, ca, agent: false });
  const [response] = await once(request, "response");
  return `${response.statusCode} ${await text(response)}`;
}

export const steps: Steps = {
  "add a domain and check it": async (ui) => {
    await deploy("blog", `${SITE}    ports: ["8080:80"]\n`);
    await ui.visit("/ingress");
    await ui.button("Add domain").click();
    await ui.field("Domain").fill(`https://${HOST}/`);
    await ui.field("Service").selectOption("blog_web");
    await ui.field("Container port").fill("80");
    await ui.dialog.getByLabel("Stop publishing port 8080,").check();
    await ui.capture("add-domain");
    await ui.confirm("Review");
    await deployPlan(ui);
    for (const step of ["Certificate", "Route", "Tasks"])
      await ui.sees(`${step}: OK`, ui.card(`Check of ${HOST}`));
    await ui.capture("domain-check");
    assert.doesNotMatch(await ctl("service", "ls"), /->80\/tcp/);
  },

  "find and correct a wrong port": async (ui) => {
    // A deploy to a closed port need not complete.
    await deploy("typo", `${SITE}    x-shoal-ingress: typo.localhost:81\n`, "--detach");
    await ui.visit("/stacks/typo?check=typo.localhost");
    const check = ui.card("Check of typo.localhost");
    await ui.sees("Tasks: failed", check.getByRole("listitem").first());
    await ui.capture("wrong-port");

    await ui.button("Change port").click();
    await ui.field("Container port").fill("80");
    await ui.confirm("Review");
    await deployPlan(ui);
    await ui.sees("Tasks: OK", check);
  },

  "download the internal CA": async (ui) => {
    await ui.visit("/ingress");
    const [download] = await Promise.all([
      ui.page.waitForEvent("download"),
      ui.button("Download internal CA").click(),
    ]);
    ca = await text(await download.createReadStream());
    assert.equal(await visitSite(), "200 welcome\n");
    await ui.capture("ingress");
  },

  "start and end maintenance": async (ui) => {
    const action = (name: string) => ui.row(HOST).getByRole("button", { name }).click();
    await action("Maintenance");
    await ui.field("Message").fill("Back at noon");
    await ui.capture("maintenance");
    await ui.confirm("Start maintenance");
    assert.match(await visitSite(), /^503 .*Back at noon/s);
    await action("Check");
    await ui.sees("maintenance", ui.dialog);
    await ui.capture("route-check");
    await ui.confirm("Close");
    await action("Maintenance");
    await ui.confirm("End maintenance");
    assert.equal(await visitSite(), "200 welcome\n");
  },

  "ask before stopping a shared auth service": async (ui) => {
    const route = "{host: notes.localhost, port: 80, forward_auth: {url: 'http://web.blog:80/'}}";
    await deploy("notes", `${SITE}    x-shoal-ingress: ${route}\n`);
    await ui.visit("/stacks/blog");
    await ui.button("Stop").click();
    await ui.sees("notes.localhost", ui.dialog);
    assert.ok(await ui.dialog.getByRole("button", { name: "Stop" }).isDisabled());
    await ui.capture("auth-loss");
    await ui.field("Accept this consequence (auth-outage)").check();
    await ui.confirm("Stop");
    await ui.button("Start").click();
    await ui.confirm("Start");
  },

  "give a second domain the rules of the first": async (ui) => {
    await ui.visit("/services/notes_web/settings");
    await ui.button("Add domain").click();
    await ui.field("Domain").fill("memo.localhost");
    await ui.capture("second-domain");
    await ui.confirm("Review");
    await deployPlan(ui);
    await ui.sees("forward auth", ui.row("memo.localhost"));
  },

  "remove a domain": async (ui) => {
    await ui.visit("/services/notes_web/settings");
    await ui.button("Remove notes.localhost/").click();
    await ui.confirm("Review");
    await deployPlan(ui);
    await ui.row("memo.localhost").waitFor();
    await ui.row("notes.localhost").waitFor({ state: "detached" });
  },
};
