// Manages a stack from the repository that tests/tests/git_source/pushes.rs serves.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { createToken, ctl, setting } from "../cluster.ts";
import { Dashboard, type Steps } from "../dashboard.ts";

const COMPOSE = `services:
  web:
    build: .
    command: sleep 1000
    stop_grace_period: 0s
    environment: [TEXT=$GREETING]
    ports: ["8080:80", "8081:81"]
    secrets: [key]
    deploy: {update_config: {monitor: 1ms}}
secrets: {key: {file: key.txt}}
`;

/** A project that several stacks can deploy, because it publishes no port. */
const PIPELINE_COMPOSE = `services:
  web:
    build: .
    command: sleep 1000
    stop_grace_period: 0s
    environment: [TEXT=$GREETING]
    deploy: {update_config: {monitor: 1ms}}
`;

function commit(subject: string, command: string, compose = COMPOSE) {
  const cwd = setting("TEST_GIT_DIR");
  writeFileSync(`${cwd}/compose.yaml`, compose);
  writeFileSync(`${cwd}/Dockerfile`, `FROM busybox\nRUN ${command}\n`);
  execFileSync("git", ["add", "--all"], { cwd });
  const author = ["-c", "user.name=Ann", "-c", "user.email=ann@example.com"];
  execFileSync("git", [...author, "commit", "-qm", subject], { cwd });
}

async function act(ui: Dashboard, button: string, submit = button) {
  await ui.button(button).click();
  await ui.confirm(submit);
}

async function imageDigest(service: string) {
  const [digest] = (await ctl("service", "inspect", service)).match(/sha256:\w{64}/) ?? [];
  assert(digest, `${service} has no digest`);
  return digest;
}

export const steps: Steps = {
  "connect a repository over SSH": async (ui) => {
    commit("Open the shop", "echo $((6 * 7)) items");
    await ui.button("Deploy from Git").first().click();
    await ui.field("Stack name").fill("shop");
    await ui.field("Variables").fill("GREETING=hello");
    await ui.field("Repository URL").fill(setting("TEST_GIT_SSH_URL"));
    await ui.button("Fetch host keys").click();
    await ui.sees(setting("TEST_GIT_FINGERPRINT"));
    await ui.dialog.getByLabel("These fingerprints match").check();
    await ui.capture("git-create");
    await ui.confirm("Deploy");
    await ui.sees("refused the deploy key");
    assert.match(await ui.card("Deploy key").getByRole("textbox").inputValue(), /^ssh-ed25519 /);
    await ui.capture("git-deploy-key");
  },

  "supply a missing file and deploy over HTTP": async (ui) => {
    await ui.button("Settings").click();
    await ui.field("Repository URL").fill(setting("TEST_GIT_URL"));
    await ui.dialog.getByText("More settings").click();
    await ui.field("Seconds between polls").fill("0");
    await ui.field("Fetch limit in MiB").fill("2048");
    await ui.field("Build nodes").fill("node.role==manager");
    await ui.capture("git-settings");
    await ui.confirm("Save");
    await ui.sees("A commit needs 2 grants and 1 file");
    await ui.button("Review").click();
    for (const grant of ["port=8080", "port=8081"]) await ui.sees(grant, ui.dialog);
    await ui.field("Content of key.txt").fill("open sesame");
    await ui.capture("git-missing");
    await ui.confirm("Grant and approve");
    await ui.sees(/^Synced$/);
    await ui.sees("42 items", ui.card("Build log"));
    const shown = await ctl("exec", "shop_web", "sh", "-c", "echo $TEXT $(cat /run/secrets/key)");
    assert.equal(shown, "hello open sesame");
    assert.match(await ctl("stack", "source", "inspect", "shop"), /node\.role==manager/);
  },

  "mark values that nothing uses": async (ui) => {
    await ui.button("Set secret file").click();
    await ui.field("Path").fill("spare.txt");
    await ui.field("Content").fill("spare");
    await ui.confirm("Save");
    await ui.button("Set variables").click();
    await ui.field("Variables").fill("GRETING=typo");
    await ui.confirm("Save");
    for (const name of ["spare.txt", "GRETING"])
      await ui.sees("Unused or overridden", ui.row(name));
    await ui.capture("git-unused");
    await ui.sees(/^Synced$/);
  },

  "add a secret without a commit": async (ui) => {
    await ui.visit("/services/shop_web/settings");
    await ui.button("Add variable").click();
    await ui.field("Name").fill("STRIPE_SECRET_KEY");
    await ui.field("Value").fill("sk_$ecret");
    await ui.confirm("Review");
    await ui.sees("The cluster stores STRIPE_SECRET_KEY", ui.dialog);
    assert.doesNotMatch(await ui.dialog.innerText(), /sk_|git apply/);
    await ui.confirm("Save and sync");
    await ui.button("Change STRIPE_SECRET_KEY").waitFor();
    await ui.visit("/stacks/shop/git");
    await ui.sees(/^Synced$/);
    await ui.sees("STRIPE_SECRET_KEY", ui.card("Override file"));
    assert.equal(await ctl("exec", "shop_web", "sh", "-c", "echo $STRIPE_SECRET_KEY"), "sk_$ecret");
  },

  "get the change to commit from a form": async (ui) => {
    await ui.visit("/services/shop_web/settings");
    await ui.button("Change TEXT").click();
    await ui.field("Value").fill("hi");
    await ui.confirm("Review");
    await ui
      .field("Apply the change to")
      .selectOption("Only this service, with a reference to commit");
    await ui.sees("WEB_TEXT:?", ui.dialog);
    await ui.capture("git-patch");
    const [patch] = await Promise.all([
      ui.page.waitForEvent("download"),
      ui.button("Download patch").click(),
    ]);
    execFileSync("git", ["apply", "--check", await patch.path()], { cwd: setting("TEST_GIT_DIR") });

    await ui.field("Apply the change to").selectOption({ index: 0 });
    await ui.confirm("Save and sync");
    await ui.page.getByText("TEXT=hi").waitFor({ state: "attached" });
    await ui.visit("/stacks/shop/git");
    await ui.sees(/^Synced$/);
  },

  "replace the webhook secret": async (ui) => {
    await ui.button("Webhook").click();
    const old = await ui.field("Secret").inputValue();
    await ui.capture("git-webhook");
    await act(ui, "Replace secret", "Replace");
    assert.notEqual(await ui.field("Secret").inputValue(), old);
    await ui.confirm("Done");
  },

  "approve a changed variable": async (ui) => {
    await ctl("stack", "source", "update", "shop", "--require-approval");
    await ui.button("Set variables").click();
    await ui.field("Variables").fill("GREETING=welcome");
    await ui.confirm("Save");
    await ui.sees("A commit waits for approval");
    await ui.capture("git-waiting");
    await ui.button("Review").click();
    await ui.sees("environment.TEXT", ui.dialog);
    await ui.capture("git-review");
    await ui.confirm("Approve");
    await ui.sees(/^Synced$/);
    assert.match(await ctl("exec", "shop_web", "env"), /TEXT=welcome/);
  },

  "resume with a broken commit": async (ui) => {
    await act(ui, "Suspend");
    commit("Break the build", "echo $((2 + 2)) errors; exit 3");
    await act(ui, "Resume");
    await ui.sees("A commit waits for approval");
    await act(ui, "Review", "Approve");
    await ui.sees("The commit failed");
    await ui.sees("4 errors", ui.card("Build log"));
    await ui.capture("git-failed");
  },

  "show a viewer the state and the reason, but not the log": async (ui) => {
    const browser = ui.page.context().browser();
    assert(browser);
    const viewer = await Dashboard.open(browser);
    await viewer.logIn(await createToken("viewer", "viewer"));
    await viewer.visit("/stacks/shop/git");
    await viewer.sees("The commit failed");
    await viewer.sees(/exit\w* .*3/, viewer.page.getByRole("alert"));
    assert.doesNotMatch(await viewer.page.locator("main").innerText(), /4 errors|Sync now/);
    await viewer.page.close();
  },

  "confirm a grant that a deployer could use": async (ui) => {
    await ctl("token", "create", "ci", "--role", "deployer", "--stack", "shop");
    await ui.button("Settings").click();
    await ui.field("Grants").fill("bind=/srv/shop");
    await ui.dialog.getByRole("button", { name: "Save" }).click();
    await ui.sees("token:ci may have left files", ui.dialog);
    await ui.dialog.getByLabel("I trust these deployers").check();
    await ui.capture("git-grant");
    await ui.confirm("Save");
    assert.match(await ctl("stack", "source", "inspect", "shop"), /bind=\/srv\/shop/);
  },

  "disconnect, and keep the history": async (ui) => {
    await ui.button("Disconnect").click();
    await ui.dialog.getByRole("button", { name: "Disconnect" }).click();
    await ui.sees("GREETING", ui.dialog);
    await ui.field("Accept this consequence (lost-source)").check();
    await ui.confirm("Disconnect");
    await ui.visit("/stacks/shop/revisions");
    await ui.sees("Open the shop", ui.row("#1"));
  },

  "promote a commit and preview a branch": async (ui) => {
    const environment = (name: string) => ui.page.getByRole("article", { name, exact: true });
    commit("Add <b>tea</b>", "touch /tea", PIPELINE_COMPOSE);
    const source = ["--git", setting("TEST_GIT_URL"), "--poll-interval", "1s"];
    await ctl("stack", "deploy", ...source, "--var", "GREETING=test", "staging");
    await ui.visit("/stacks/staging/git");
    await ui.button("Set up previews").click();
    await ui.field("Branches").fill("feature/*");
    await ui.field("Preview domain").fill("preview.test");
    await ui.field("Variables for previews").fill("GREETING=draft");
    await ui.confirm("Save");
    await ui.sees("internal CA", ui.dialog);
    await ui.confirm("Close");

    await ui.button("Add environment").click();
    await ui.field("Stack name").fill("live");
    await ui.field("Deploy").selectOption("What staging has deployed");
    await ui.field("GREETING").fill("welcome");
    await ui.confirm("Deploy");
    await ui.sees("Awaiting approval", environment("live"));
    execFileSync("git", ["branch", "feature/<i>x"], { cwd: setting("TEST_GIT_DIR") });
    await act(ui, "Promote");
    await ui.sees(/^Synced$/, environment("live"));
    await ui.sees("Add <b>tea</b>", environment("live"));
    assert.equal(await imageDigest("live_web"), await imageDigest("staging_web"));
    assert.match(await ctl("exec", "live_web", "env"), /TEXT=welcome/);

    await ui.sees(/^Synced$/, environment("feature/<i>x"));
    await ui.capture("git-pipeline");
    await act(ui, "Remove preview", "Remove");
    await environment("feature/<i>x").waitFor({ state: "detached" });
  },
};
