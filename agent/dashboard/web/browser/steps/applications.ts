import assert from "node:assert/strict";
import { dirname } from "node:path";
import { createToken, ctl, deploy, setting, writeFile } from "../cluster.ts";
import { Dashboard, type Steps } from "../dashboard.ts";

const WIKI = `# The team's wiki
x-defaults: &defaults
  image: busybox   # shared by all services
  init: true

services:
  web:
    <<: *defaults
    command: sleep 3600
    environment:
      - GREETING=\${GREETING}   # from .env
    volumes: ["./site/page.txt:/page.txt:ro", "data:/data"]
    deploy:
      update_config: {monitor: 100ms}

  report:
    <<: *defaults
    command: echo done
    x-shoal-schedule: "@yearly"

volumes:
  data:
`;

const NOTES = `services:
  app:
    image: busybox
    command: sleep 3600
    init: true
    env_file: app.env
    environment: {MODE: own}
    configs: [motd]
    deploy:
      update_config: {monitor: 100ms}
configs:
  motd: {file: motd.txt}
`;

const pair = (web: string, worker: string) => `x-base: &base
  image: busybox
  command: sleep 3600
  init: true
  deploy: {update_config: {monitor: 100ms}, rollback_config: {monitor: 100ms}}
services:
  web: {<<: *base, environment: {V: ${web}}, configs: [motd]}
  worker: {<<: *base, environment: {V: ${worker}}, depends_on: [web]}
  old: *base
configs:
  motd: {content: source}
`;

const inPair = (service: string, script: string) => ctl("exec", service, "sh", "-c", script);
const inNotes = (script: string) => ctl("exec", "notes_app.1", "sh", "-c", script);

const ledger = () => `services:
  db: {image: busybox, command: sleep 3600, init: true, volumes: ["data:/data"], secrets: [login]}
volumes:
  data:
    x-shoal-backup:
      repository: ${setting("TEST_DIR")}/backups
      password_secret: key
      schedule: "@yearly"
secrets:
  key: {environment: KEY}
  login: {environment: LOGIN}
`;

/** Deploys the plan in the open dialog, and waits for its rollout. */
export async function deployPlan(ui: Dashboard) {
  await ui.confirm("Deploy");
  await ui.sees(/^Complete$/, ui.card(/^Rollout of revision/));
}

async function openForm(ui: Dashboard, service: string, button: string) {
  await ui.visit(`/services/${service}/settings`);
  await ui.button(button).click();
}

async function reviewNewVariable(ui: Dashboard, name: string, service = "notes_app") {
  await openForm(ui, service, "Add variable");
  await ui.field("Name").fill(name);
  await ui.field("Value").fill("1");
  await ui.confirm("Review");
}

export const steps: Steps = {
  "complete keys in the editor": async (ui) => {
    await ui.visit("/deploy");
    await ui.button("Insert example").click();
    await ui.sees("nginx:alpine");
    await ui.edit("services:\n  web:\n    image: busybox\n    ");
    await ui.page.keyboard.type("x-shoal-i");
    const option = ui.page.getByRole("option", { name: "x-shoal-ingress" });
    await option.waitFor();
    await ui.capture("completion");
    await option.click();
    await ui.sees("x-shoal-ingress:", ui.field("compose.yaml"));
    await ui.button("Discard changes").click();
  },

  "deploy an uploaded directory": async (ui) => {
    writeFile("wiki/.env", "GREETING=hello\n");
    writeFile("wiki/site/page.txt", "first");
    const [chooser] = await Promise.all([
      ui.page.waitForEvent("filechooser"),
      ui.button("Upload directory").click(),
    ]);
    await chooser.setFiles(dirname(writeFile("wiki/docker-compose.yml", WIKI)));
    await ui.field("Stack name").fill("wiki");
    await ui.sees("No problems found");
    await ui.capture("upload");
    await ui.button("Review plan").click();
    await deployPlan(ui);
  },

  "change a variable": async (ui) => {
    await ui.visit("/services/wiki_web/settings");
    await ui.link("site/page.txt").waitFor();
    await ui.capture("service-settings");
    await ui.button("Change GREETING").click();
    await ui.field("Value").fill("it's $5 # each");
    await ui.capture("variable");
    await ui.confirm("Review");
    await ui.dialog.getByText("Show the change to the source").click();
    await ui.sees("-GREETING=hello");
    await ui.capture("form-plan");
    await deployPlan(ui);
    assert.equal(await ctl("exec", "wiki_web.1", "sh", "-c", "echo $GREETING"), "it's $5 # each");
  },

  "change an image": async (ui) => {
    await ctl("image", "tag", "busybox", "wiki:2");
    await openForm(ui, "wiki_web", "Change image");
    await ui.field("Image").and(ui.page.getByRole("textbox")).fill("wiki:2");
    await ui.capture("image");
    await ui.confirm("Review");
    await ui.field("Apply the change to").selectOption({ index: 1 });
    await ui.sees("wiki_report", ui.dialog);
    await deployPlan(ui);
    await ui.link("Source").click();
    const lines = ui.card("docker-compose.yml").locator(".cm-line");
    await lines.first().waitFor();
    assert.equal((await lines.allTextContents()).join("\n"), WIKI.replace("busybox", "wiki:2"));
  },

  "change a mounted file, and roll back": async (ui) => {
    await ui.visit("/services/wiki_web/settings");
    await ui.link("site/page.txt").click();
    await ui.edit("second", "site/page.txt");
    await ui.button("Review plan").click();
    await ui.sees("~ volumes[/page.txt].data: changed", ui.dialog);
    await deployPlan(ui);
    assert.equal(await ctl("exec", "wiki_web.1", "cat", "/page.txt"), "second");
    await ui.link("Revisions").click();
    await ui.page.getByText("Show the change to the source").click();
    await ui.sees("+second");
    await ui.button("Roll back").click();
    await ui.confirm("Roll back");
    await ui.sees(/^Complete$/, ui.card("Rollout of revision 5"));
    assert.equal(await ctl("exec", "wiki_web.1", "cat", "/page.txt"), "first");
  },

  "keep an edited config, and remove a variable from both of its places": async (ui) => {
    writeFile("notes/app.env", "MODE=file\n");
    writeFile("notes/motd.txt", "a\r\n");
    await deploy("notes", NOTES);
    await ui.visit("/configs");
    await ui.row("notes_motd").getByRole("button", { name: "Edit" }).click();
    await ui.field("Value").fill("b\nc");
    await ui.confirm("Review");
    await deployPlan(ui);
    await openForm(ui, "notes_app", "Change MODE");
    await ui.field("Remove the variable").check();
    await ui.confirm("Review");
    await deployPlan(ui);
    assert.equal(await inNotes("cat /motd; echo $MODE"), "b\r\nc");
  },

  "a form leaves the other services as they are": async (ui) => {
    const service =
      "{image: busybox, command: sleep 3600, init: true, env_file: env, deploy: {replicas: 1}}";
    writeFile("trio/env", "MODE=file\n");
    await deploy("trio", `services: {a: ${service}, b: ${service}, c: ${service}}`);
    await ctl("service", "stop", "trio_b");
    await ctl("service", "scale", "trio_c=2");

    await openForm(ui, "trio_a", "Change MODE");
    await ui.field("Remove the variable").check();
    await ui.button("Review").click();
    await ui.field("Also remove it from b, c").check();
    await ui.confirm("Review");
    await ui.sees("service trio_b stays stopped", ui.dialog);
    await deployPlan(ui);
    const format = "{{.Name}} {{.Replicas}}";
    const replicas = await ctl("stack", "services", "--format", format, "trio");
    assert.match(replicas, /trio_b 0\/.*trio_c 2\/2/s);
    await ctl("stack", "rm", "--accept", "lost-source", "trio");
  },

  "bring a draft up to date": async (ui) => {
    await ui.visit("/deploy/notes?file=motd.txt");
    await ui.edit("draft", "motd.txt");
    await reviewNewVariable(ui, "KEPT");
    await deployPlan(ui);
    await ui.visit("/deploy/notes");
    await ui.sees("KEPT");
    await ui.button("Review plan").click();
    await deployPlan(ui);
    assert.equal(await inNotes("echo $KEPT $(cat /motd)"), "1 draft");

    await ui.visit("/deploy/notes?file=motd.txt");
    await ui.edit("mine", "motd.txt");
    await deploy("notes", NOTES, "--accept", "dashboard-edit");
    await ui.sees("Both have changed motd.txt");
    await ui.capture("draft-conflict");
    await ui.button("Use the stack's version").click();
    await ui.sees(/^a$/, ui.page.getByRole("textbox", { name: "motd.txt" }));
    await ui.button("Discard changes").click();
  },

  "keep a rollback and a change by hand in the next form": async (ui) => {
    await deploy("notes", NOTES.replace("MODE: own", "MODE: broken"));
    await ctl("service", "rollback", "notes_app");
    await reviewNewVariable(ui, "ADDED");
    await ui.sees("so this change starts from its source", ui.dialog);
    await deployPlan(ui);
    assert.equal(await inNotes("echo $MODE $ADDED"), "own 1");

    await ctl("service", "update", "--env-add", "HAND=1", "notes_app");
    await reviewNewVariable(ui, "OTHER");
    await ui.sees("Changed elsewhere: service notes_app (environment.HAND).", ui.dialog);
    assert.equal(await ui.dialog.getByText("of service notes_app by hand").count(), 1);
    await ui.capture("form-conflict");
    await ui.field("Replace these changes").check();
    await deployPlan(ui);

    // A revision changes two services, and only one is rolled back.
    await deploy("pair", pair("one", "one"));
    await deploy("pair", pair("broken", "two"));
    await ctl("service", "rollback", "pair_web");
    await reviewNewVariable(ui, "FIRST", "pair_worker");
    await ui.sees("differences from the source: service pair_web (environment.V).", ui.dialog);
    await deployPlan(ui);
    assert.equal(await inPair("pair_web.1", "echo $V"), "one");

    await ctl("config", "update", "pair_motd", writeFile("motd", "by hand"));
    await ctl("service", "rm", "pair_old");
    await reviewNewVariable(ui, "SECOND", "pair_worker");
    await ui.sees(
      "config pair_motd (data), service pair_old (removed), service pair_web (",
      ui.dialog,
    );
    await ui.capture("form-scope");
    await deployPlan(ui);
    assert.equal(await inPair("pair_worker.1", "echo $V $FIRST $SECOND"), "two 1 1");
    assert.equal(await inPair("pair_web.1", "echo $V $(cat /motd)"), "one by hand");
    assert.doesNotMatch(await ctl("stack", "services", "pair"), /pair_old/);

    // The source keeps everything, and the editor's deploy of it still warns.
    await ui.visit("/deploy/pair");
    await ui.sees("removed service pair_old by hand");
    await ui.button("Review plan").click();
    await ui.sees(/undoes a change: .*environment\.V.* of service pair_web by hand/, ui.dialog);
    await deployPlan(ui);
    assert.equal(await inPair("pair_web.1", "echo $V $(cat /motd)"), "broken source");
    await ctl("stack", "rm", "--accept", "lost-source", "pair");
  },

  "give a new stack no draft of a removed one, and clear a fixed error": async (ui) => {
    await ui.visit("/deploy/notes");
    await ui.edit(`${NOTES}# Abandoned\n`);
    await ctl("stack", "rm", "--accept", "lost-source", "notes");
    await deploy("notes", `${NOTES}# New\n`);
    await ui.visit("/stacks/notes");
    await ui.link("Edit").click();
    await ui.sees("# New");
    assert.equal(await ui.page.getByText("# Abandoned").count(), 0);

    const headers = { "grpc-status": "9", "grpc-message": "refused" };
    await ui.page.route("**/PlanProject", (route) => route.fulfill({ headers }), { times: 1 });
    await ui.button("Review plan").click();
    const error = ui.page.getByText("Cannot plan the deploy");
    await error.waitFor();
    await ui.edit(NOTES);
    await error.waitFor({ state: "detached" });
    await ui.button("Discard changes").click();
  },

  "run and suspend a job": async (ui) => {
    await ui.visit("/services/wiki_report/logs");
    await ui.button("Run now").click();
    await ui.capture("run-job");
    await ui.confirm("Run now");
    await ui.sees(/^done$/);
    for (const action of ["Suspend", "Resume"]) {
      await ui.button(action).click();
      await ui.confirm(action);
    }
    await ui.button("Suspend").click();
    await ui.field("For how long").selectOption("source");
    await ui.capture("suspend-job");
    await ui.confirm("Suspend");
    await deployPlan(ui);
    await ui.visit("/services/wiki_report");
    await ui.sees("@yearly suspended");
  },

  "clone, start and stop a stack": async (ui) => {
    await ctl("exec", "wiki_web.1", "sh", "-c", "echo kept >/data/note");
    await ui.visit("/stacks/wiki");
    await ui.button("Clone").click();
    await ui.field("Name of the clone").fill("staging");
    await ui.capture("clone");
    await ui.confirm("Clone");
    await ui.sees(/^Copied /);
    await ui.capture("cloned");
    await ui.link("Open the clone").click();
    await ui.button("Start").click();
    await ui.confirm("Start");
    await ui.sees("1 / 1", ui.row("web"));
    assert.equal(await ctl("exec", "staging_web.1", "cat", "/data/note"), "kept");
    await ui.button("Stop").click();
    await ui.confirm("Stop");
    await ui.sees("Stopped", ui.row("web"));
  },

  "set a volume's backup schedule": async (ui) => {
    writeFile("ledger/.env", "KEY=key\nLOGIN=first\n");
    await deploy("ledger", ledger());
    await ui.visit("/volumes");
    await ui.link("ledger_data").first().click();
    await ui.button("Backup settings").click();
    await ui.field("Schedule").fill("0 3 1 6 *");
    await ui.field("Daily snapshots to keep").fill("7");
    await ui.capture("backup-settings");
    await ui.confirm("Review");
    await ui.sees("0 3 1 6 *", ui.dialog);
    await deployPlan(ui);
  },

  "change a variable as a deployer without the backup grant": async (ui) => {
    const browser = ui.page.context().browser();
    assert.ok(browser);
    const deployer = await Dashboard.open(browser);
    await deployer.logIn(await createToken("clerk", "deployer", "--stack", "ledger"));
    await openForm(deployer, "ledger_db", "Add variable");
    await deployer.field("Name").fill("MODE");
    await deployer.field("Value").fill("strict");
    await deployer.confirm("Review");
    await deployPlan(deployer);
    await deployer.page.close();
  },

  "decide about a secret that was rotated by hand": async (ui) => {
    await ctl("secret", "update", "ledger_login", writeFile("login", "rotated"));
    await ui.visit("/deploy/ledger?file=.env");
    await ui.edit("KEY=key\nLOGIN=second\n", ".env");
    await ui.button("Review plan").click();
    await ui.field("Secret ledger_login").selectOption("Use the project's value");
    await deployPlan(ui);
    assert.equal(await ctl("exec", "ledger_db.1", "cat", "/run/secrets/login"), "second");
  },
};
