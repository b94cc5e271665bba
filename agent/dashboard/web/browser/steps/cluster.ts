// Nodes, registry logins, images and standalone containers. The test provides a spare host, w3,
// which starts its agent with the settings in TEST_DIR/agent.toml.

import assert from "node:assert/strict";
import { createToken, ctl, deploy, setting, writeFile } from "../cluster.ts";
import type { Dashboard, Steps } from "../dashboard.ts";

const LONG_NAME = `legacy_${"importer".repeat(12)}`;
const ARCHIVE = `services:
  db:
    image: busybox
    command: sleep 3600
    init: true
    volumes: ["data:/data"]
    deploy: {placement: {constraints: [node.labels.disk==ssd]}}
volumes:
  data:
`;

async function addNode(ui: Dashboard) {
  await ui.link("Nodes").click();
  await ui.button("Add node").click();
  const settings = ui.dialog.locator("pre", { hasText: "token" });
  const replaced = await settings.innerText();
  await ui.button("Replace token").click();
  await ui.sees("Replace the join token?");
  await ui.button("Replace").click();
  writeFile("agent.toml", await settings.filter({ hasNotText: replaced }).innerText());
  await ui.sees("w3 has joined");
  await ui.capture("node-add");

  await ui.link("check its host").click();
  await ui.button("Check host").click();
  await ui.card("Result of the check").waitFor();
  await ui.capture("node-check");
}

async function labelNode(ui: Dashboard) {
  await deploy("archive", ARCHIVE, "--detach");
  await ui.visit("/nodes/w3");
  await ui.button("Edit labels").click();
  await ui.field("Labels").fill("disk");
  await ui.button("Save").click();
  await ui.sees("expected NAME=VALUE");
  await ui.field("Labels").fill("disk=ssd\n\nrack=a=1");
  await ui.capture("node-labels");
  await ui.confirm("Save");
  await ui.sees("Running", ui.row("archive_db.1"));
  await ui.sees("rack=a=1");

  await ui.button("Edit labels").click();
  await ui.sees("archive_db: node.labels.disk", ui.dialog);
  await ui.field("Labels").fill("disk=ssd");
  await ui.confirm("Save");
  await ui.page.getByText("rack=a=1").waitFor({ state: "detached" });
}

async function promoteNode(ui: Dashboard) {
  await ui.button("Promote").click();
  await ui.sees("The cluster will have 2 managers");
  await ui.capture("node-promote");
  await ui.confirm("Promote");
  await ui.sees(/^Manager$/);
  await ui.button("Remove").click();
  await ui.sees("Demote it first");
  await ui.confirm("Cancel");
  await ui.button("Demote").click();
  await ui.confirm("Demote");
  await ui.sees(/^Worker$/);
}

async function removeNode(ui: Dashboard) {
  await ui.button("Remove").click();
  await ui.sees("archive_data", ui.dialog);
  await ui.capture("node-remove");
  await ui.dialog.getByRole("checkbox").check();
  await ui.field("Type w3 to confirm").fill("w3");
  await ui.confirm("Remove");
  await ui.row("w2").waitFor();
  await ui.row("w3").waitFor({ state: "detached" });
  await ui.visit("/volumes");
  await ui.sees("w3 (removed)", ui.row("archive_data"));
}

async function sortNodes(ui: Dashboard) {
  await ui.visit("/nodes");
  const first = ui.page.locator("tbody tr").first();
  for (const expected of ["m1", "w2", "m1"]) {
    await ui.button("Sort by Name").press("Enter");
    await ui.sees(expected, first);
  }
}

async function logInToRegistry(ui: Dashboard) {
  const registry = setting("TEST_REGISTRY");
  await ui.link("Registries").click();
  await ui.button("Add login").click();
  await ui.field("Registry").fill(`https://${registry}/v2/`);
  await ui.field("User name").fill("ann");
  await ui.field("Password or access token").fill("wrong");
  await ui.button("Save").click();
  await ui.dialog.getByRole("alert").waitFor();
  await ui.capture("registry-login");
  await ui.field("Password or access token").fill("pass");
  await ui.confirm("Save");
  await ui.row(registry).waitFor();
  await ui.capture("registries");

  const app = {
    image: `${registry}/private:1`,
    command: "/bin/sleep 3600",
    init: true,
    deploy: { placement: { constraints: ["node.role==manager"] } },
  };
  await deploy("private", JSON.stringify({ services: { app } }));
  await ui.button("Remove").click();
  await ui.confirm("Remove");
  await ui.sees("No registry logins");
}

async function seeContainers(ui: Dashboard) {
  await ctl("run", "--name", LONG_NAME, "busybox", "echo", "imported 7 rows");
  await ui.visit("/nodes/m1/containers");
  await ui.sees("Exited (0)", ui.row(LONG_NAME));
  await ui.visit("/containers");
  await ui.capture("containers");
  await ui.page.keyboard.press("/");
  await ui.dialog.getByRole("combobox").fill("legacy");
  await ui.sees("Container on m1");
  await ui.capture("search-container");
  await ui.page.keyboard.press("Enter");
  await ui.sees("echo imported 7 rows");
  await ui.capture("container");
  await ui.link("Logs").click();
  await ui.sees("imported 7 rows", ui.page.getByRole("log"));
}

async function pruneImages(ui: Dashboard) {
  await ctl("commit", LONG_NAME, `${LONG_NAME}:old`);
  await ui.link("Images").click();
  await ui.button("Prune").click();
  await ui.field("Include images that have a tag").check();
  await ui.field("Also delete the build cache").check();
  await ui.sees(`${LONG_NAME}:old`, ui.dialog);
  await ui.capture("images-prune");
  await ui.confirm("Prune");
  await ui.row(`${LONG_NAME}:old`).waitFor({ state: "detached" });
  await ui.row("busybox").waitFor();

  await ui.link("Events").click();
  await ui.capture("events");
}

async function viewerLimits(ui: Dashboard) {
  await ui.button("Log out").click();
  await ui.logIn(await createToken("guest", "viewer"));
  for (const path of ["/nodes", "/nodes/w1", "/images", "/registries", "/containers"]) {
    await ui.visit(path);
    const actions = ui.page.getByRole("button", { name: /^(Add|Edit|Promote|Remove|Prune)/ });
    assert.equal(await actions.count(), 0, path);
  }
  await ui.row(LONG_NAME).waitFor();
}

export const steps: Steps = {
  "add and check a node": addNode,
  "label a node": labelNode,
  "promote and demote a node": promoteNode,
  "remove a node": removeNode,
  "sort a table": sortNodes,
  "log in to a registry": logInToRegistry,
  "see standalone containers": seeContainers,
  "prune images": pruneImages,
  "check a viewer's limits": viewerLimits,
};
