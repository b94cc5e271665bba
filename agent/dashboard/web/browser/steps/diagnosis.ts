// Notifiers and silences, and the search for the cause of a failure that has ended.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { ctl, deploy, setting, writeFile } from "../cluster.ts";
import type { Dashboard, Steps } from "../dashboard.ts";

const CAUSE = "FATAL: the ledger is locked";
const CRASH = String.raw`printf '\033[32mINFO\033[0m starting\n'; seq -s, 200; printf '\033[1;31mFATAL\033[0m: the ledger is locked\n' >&2; exit 3`;

function deployNight(script: string) {
  const api = {
    image: "busybox",
    init: true,
    command: ["sh", "-c", script],
    "x-shoal-ingress": [{ host: "ledger.test", port: 80, tls: "internal" }],
    deploy: { restart_policy: { delay: "1s" } },
  };
  const report = {
    image: "busybox",
    command: ["sh", "-c", "echo no such table; exit 4"],
    deploy: { mode: "replicated-job", restart_policy: { condition: "none" } },
  };
  return deploy("night", JSON.stringify({ services: { api, report } }), "--detach");
}

async function manageNotifier(ui: Dashboard) {
  let requests = 0;
  const server = createServer((_, response) => response.end(String(++requests)));
  await once(server.listen(0, setting("TEST_ADDRESS")).unref(), "listening");
  const { address, port } = server.address() as AddressInfo;

  await ui.visit("/alerts");
  await ui.button("Add notifier").click();
  await ui.field("Name").fill("on-call");
  await ui.field("URL").fill(`http://${address}:${port}/hook`);
  await ui.capture("notifier-add");
  await ui.confirm("Add");
  await ui.button("Test").click();
  await ui.confirm("Send");
  assert.ok(requests > 0);
}

async function followAdvice(ui: Dashboard) {
  await deployNight(CRASH);
  await ui.visit("/alerts");
  const alert = ui.page.getByRole("listitem").filter({ hasText: "Crash loop: night_api" });
  await alert.getByRole("button", { name: "Silence" }).click();
  await ui.capture("silence-add");
  await ui.confirm("Add");
  await ui.row("Crash loop of night_api").waitFor();
  await ui.capture("alerts");
  for (const action of ["End", "Remove"]) {
    await ui.button(action).click();
    await ui.confirm(action);
  }
  await ui.sees("No silences");
  await ui.sees("No notifiers");
  await alert.getByRole("link", { name: "the logs of night_api" }).click();
  await ui.sees(CAUSE);
}

async function findPastFailure(ui: Dashboard) {
  // This resolves the alert and removes the failed tasks.
  await ctl("service", "scale", "night_api=0");
  await ui.visit("/alerts/history");
  await ui.field("Time range").selectOption("Last 24 hours");
  const open = (row: string, name: string) =>
    ui.row(row).getByRole("link", { name }).first().click();
  await ui.sees(/^\d+ (second|minute)s?$/, ui.row("Crash loop"));
  await ui.capture("alerts-history");

  await open("night_report #1", "Logs");
  await ui.sees("no such table");
  await ui.page.goBack();
  await open("Crash loop", "Logs");
  await ui.sees(CAUSE);
  await ui.page.goBack();
  await open("Crash loop", "Events");
  await ui.row("task create").first().waitFor();
  await ui.field("Only failures").check();
  await ui.row("task create").first().waitFor({ state: "detached" });
  await ui.capture("events-failures");
  await open("exitCode: 3", "Logs");
  await ui.sees(CAUSE);
}

async function readLogs(ui: Dashboard) {
  const log = ui.page.getByRole("log");
  const scrolls = () => log.evaluate((box) => box.scrollWidth > box.clientWidth);
  await ui.sees(/^New task \w+ on \w+ after/, log);
  assert.match(
    (await log
      .getByText(/^FATAL$/)
      .first()
      .getAttribute("style")) ?? "",
    /color/,
  );
  await ui.capture("logs");
  assert.equal(await scrolls(), false);
  await ui.button("Wrap").click();
  assert.equal(await scrolls(), true);

  await ui.field("Stream").selectOption("stderr");
  await log.getByText("starting").first().waitFor({ state: "detached" });
  await ui.field("Search logs").fill("fatal: the");
  await ui.sees(": the", log.locator("mark"));
}

async function findDomain(ui: Dashboard) {
  await ui.page.getByRole("button", { name: /^Search/ }).click();
  await ui.dialog.getByRole("combobox").fill("ledger.test");
  await ui.page.keyboard.press("Enter");
  await ui.card("Routes").waitFor();
}

async function fitLongNames(ui: Dashboard) {
  const name = "w".repeat(63);
  await ctl("config", "create", name, writeFile("long.conf", "text"));
  for (const page of ["configs", "events"]) {
    await ui.visit(`/${page}`);
    await ui.sees(name);
    await ui.capture(`${page}-long-name`);
  }
}

export const steps: Steps = {
  "add and test a notifier": manageNotifier,
  "silence an alert and follow its advice": followAdvice,
  "find a past failure": findPastFailure,
  "read colored and wrapped logs": readLogs,
  "search for a domain": findDomain,
  "fit long names": fitLongNames,
};
