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
    await deployPlan(ui);
    assert.equal(await ctl("exec", "wiki_web.1", "cat", "/page.txt"), "second");
    await ui.button("Roll back").click();
    await ui.confirm("Roll back");
    await ui.sees(/^Complete$/, ui.card("Rollout of revision 5"));
    assert.equal(await ctl("exec", "wiki_web.1", "cat", "/page.txt"), "first");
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
