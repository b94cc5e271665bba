// Backups, restores and the files of volumes.

import assert from "node:assert/strict";
import { readFileSync, renameSync } from "node:fs";
import { ctl, deploy, setting } from "../cluster.ts";
import type { Dashboard, Steps } from "../dashboard.ts";

const COMPOSE = `services:
  app:
    image: busybox
    command: sleep 3600
    stop_grace_period: 0s
    volumes: ["data:/data"]
    deploy: {placement: {constraints: [node.hostname==w1]}}
volumes:
  data:
`;
const FILE = "résumé 100%.html";

const shell = (script: string) => ctl("exec", "notes_app.1", "sh", "-c", `cd /data; ${script}`);
const content = () => ctl("volume", "cat", "notes_data", `pages/${FILE}`);

async function download(ui: Dashboard, button: string) {
  const started = ui.page.waitForEvent("download");
  await ui.button(button).click();
  const file = await started;
  return [file.suggestedFilename(), readFileSync(await file.path(), "latin1")];
}

async function restoreSnapshot(ui: Dashboard) {
  await ui.visit("/volumes/notes_data");
  await ui.button("Restore").first().click();
  await ui.sees("These services restart: notes_app", ui.dialog);
}

export const steps: Steps = {
  "browse and download files": async (ui) => {
    await deploy("notes", COMPOSE);
    await shell(`mkdir -p pages; printf first > 'pages/${FILE}'; ln -s /etc host; mkfifo queue`);
    await shell("head -c 3145728 /dev/urandom > notes.db");
    await ui.link("Volumes").click();
    await ui.sees(/3(\.\d+)? MiB/, ui.row("notes_data"));
    await ui.link("notes_data").click();
    await ui.link("Files").click();
    await ui.sees("Symlink to /etc (not followed)");
    await ui.capture("volume-files");
    await shell("touch later.txt");
    await ui.button("Refresh").click();
    await ui.sees("later.txt");
    assert.equal((await download(ui, "Download notes.db"))[1]?.length, 3145728);
    assert.equal((await download(ui, "Download volume"))[0], "notes_data.tar");
    await ui.link("pages/").click();
    assert.deepEqual(await download(ui, `Download ${FILE}`), [FILE, "first"]);
  },

  "set the backup policy": async (ui) => {
    await ui.link("Backups").click();
    await ui.button("Set policy").click();
    await ui.field("Repository").fill(`${setting("TEST_DIR")}/backups`);
    await ui.field("Schedule").fill("30 2 * * *");
    await ui.field("Backups to keep").fill("last=5, daily=2");
    await ui.capture("backup-policy");
    await ui.confirm("Save");
    await ui.sees(await ctl("backup", "key"), ui.dialog);
    await ui.capture("recovery-key");
    await ui.confirm("Close");
    await ui.sees("30 2 * * *");
    await ui.sees("Complete", ui.card("History"));
    await ui.field("Backups of").selectOption("notes");
    await ui.button("Back up now").click();
    await ui.confirm("Back up");
    await ui.row("notes").waitFor();
    await ui.capture("backups");
  },

  "see a backup fail, and its repository return": async (ui) => {
    const repository = `${setting("TEST_DIR")}/backups`;
    renameSync(repository, `${repository}.away`);
    await assert.rejects(ctl("backup", "run"));
    await ui.sees("The last backup of the cluster failed");
    await ui.capture("backup-failed");
    renameSync(`${repository}.away`, repository);

    await ctl("backup", "run");
    await ui.page.getByText("The last backup of the cluster").waitFor({ state: "detached" });
    const status: string = await ctl("status").catch((error) => error.stdout);
    assert.doesNotMatch(status, /backup_lost|backup_failed/);
  },

  "browse and restore a snapshot": async (ui) => {
    await shell(`printf second > 'pages/${FILE}'`);
    await restoreSnapshot(ui);
    await ui.capture("volume-restore");
    await ui.field("Restore into").selectOption("new");
    await ui.confirm("Restore");
    await ui.sees("Restore succeeded");
    await ui.link("Files").click();
    await ui.link("pages/").click();
    assert.deepEqual(await download(ui, `Download ${FILE}`), [FILE, "first"]);
    assert.equal(await content(), "second");

    await restoreSnapshot(ui);
    await ui.field("Restore into").selectOption("new");
    assert.equal(await ui.field("Name").inputValue(), "notes_data-restored-2");
    await ui.field("Restore into").selectOption("same");
    await ui.confirm("Restore");
    await ui.sees("Restore succeeded");
    assert.equal(await content(), "first");
    await ui.sees("A restore on w1", ui.card("Stale copies"));
    await ui.capture("volume-snapshots");
  },

  "delete volumes": async (ui) => {
    await ui.visit("/volumes");
    await ui.sees("MiB", ui.row("Stale"));
    await ui.capture("volume-sizes");
    await ui.row("Stale").getByRole("button").click();
    await ui.confirm("Delete");
    await ui.row("Stale").waitFor({ state: "detached" });
    await ui.link("notes_data").click();
    await ui.button("Delete").click();
    await ui.sees("scale the service to 0", ui.dialog);
    await ctl("service", "scale", "notes_app=0");
    await ui.sees("It holds the data of notes_app", ui.dialog);
    await ui.field("Type the volume's name to confirm").fill("notes_data");
    await ui.capture("volume-delete");
    await ui.confirm("Delete");
    await ui.sees("Deleted", ui.row("notes_app"));
    await ui.link("notes_data").click();
    await ui.button("Start empty").click();
    await ui.confirm("Start empty");
    await ctl("service", "scale", "notes_app=1");
    await assert.rejects(content());
  },

  "restore a stack after the policy was removed": async (ui) => {
    await ui.visit("/backups");
    await ui.button("Remove policy").click();
    await ui.confirm("Remove");
    await ui.sees("can still be restored");
    await ui.row("notes").getByRole("button").click();
    await ui.field("Replacement node").selectOption("w1");
    await ui.sees("Restoring changes no service", ui.dialog);
    await ui.sees("notes_data on w1", ui.dialog);
    await ui.capture("stack-restore");
    await ui.confirm("Restore");
    assert.equal(await content(), "first");
  },
};
