import assert from "node:assert/strict";
import { test } from "node:test";
import { RemedyKind } from "@/generated";
import { adviceParts, type Remedy, replaceCommands } from "./advice";

const logs = { kind: RemedyKind.SERVICE_LOGS, name: "a_b", command: "ctl service logs a_b" };
const tasks = { kind: RemedyKind.SERVICE_TASKS, name: "a_b", command: "ctl service ps a_b" };
const review = { kind: RemedyKind.REVIEW_COMMIT, name: "a", command: "ctl stack source approve a" };
const demote = { kind: RemedyKind.DEMOTE_NODE, name: "m1", command: "ctl node demote m1" };
const checks = { kind: RemedyKind.NODE_CHECKS, name: "", command: "ctl node check" };
const volume = { kind: RemedyKind.VOLUME, name: "db", command: "" };

function markdown(message: string, remedies: Remedy[], location = "/"): string {
  return adviceParts(message, remedies, location)
    .map(({ text, code, href }) => (href ? `[${text}](${href})` : (text ?? `\`${code}\``)))
    .join("");
}

test("a remedy replaces its command with a link that fits the sentence", () => {
  assert.equal(
    markdown("Find the cause with `ctl service logs a_b`. `ctl node check` helps.", [logs, checks]),
    "Find the cause in [the logs of a_b](/services/a_b/logs). [The node's checks](/nodes) helps.",
  );
  assert.equal(
    markdown('"m1" is a manager; run "ctl node demote m1"', [demote]),
    '"m1" is a manager; use [Demote on the page of m1](/nodes/m1)',
  );
});

test("a remedy without a command follows the message", () => {
  assert.equal(markdown("It is lost.", [volume]), "It is lost. See [the page of db](/volumes/db).");
});

test("advice does not point to where the user already is", () => {
  assert.equal(
    markdown("Find the cause with `ctl service ps a_b`.", [tasks], "/services/a_b"),
    "Find the cause on this page.",
  );
  assert.equal(
    markdown("Supply them with `ctl stack source approve a`.", [review], "/stacks/a/git"),
    "Supply them with Review on this page.",
  );
  assert.equal(markdown("It is lost.", [volume], "/volumes/db"), "It is lost.");
});

test("an aside for the terminal is left out, and any other flag or command stays", () => {
  for (const [message, expected] of [
    ["force the removal (--force) if it is off", "force the removal if it is off"],
    ['restore it ("ctl volume restore db" (runs a again)), or wait', "restore it, or wait"],
    ["check the status (`ctl status`).", "check the status."],
    ["npm ci --force failed (exit code 1)", "npm ci --force failed (exit code 1)"],
    ['run "ctl cluster resume"', "run `ctl cluster resume`"],
  ] as const)
    assert.equal(markdown(message, []), expected);
});

test("a refusal links to the control of the action that it describes", () => {
  const release = { kind: RemedyKind.RELEASE_RESERVATION, name: "shop", command: "" };
  assert.equal(
    markdown('an admin can release it ("ctl stack release shop 80")', [release]),
    "an admin can release it. Use [Release on the page of shop](/stacks/shop).",
  );
  assert.equal(
    markdown('it lacks DRBD ("ctl node check")', [checks]),
    "it lacks DRBD ([the node's checks](/nodes))",
  );
});

test("a message stays as it is with a remedy of a newer release", () => {
  const message = "Read `ctl service logs a_b`.";
  assert.equal(markdown(message, [{ ...logs, kind: 9999 as RemedyKind }]), message);
});

test("the note about a command goes with the command", () => {
  const login = {
    kind: RemedyKind.ADD_REGISTRY_LOGIN,
    name: "hub",
    command: "ctl login hub",
    commandNote: ", with --cluster to share it",
  };
  assert.equal(
    markdown('needs a login: "ctl login hub", with --cluster to share it', [login]),
    "needs a login: [Add login on the Registries page](/registries)",
  );
});

test("a shared remedy appears only in the place of its command", () => {
  const links = (message: string) =>
    replaceCommands(message, [checks, logs], "/").flatMap(({ href }) => href ?? []);
  assert.deepEqual(links('see "ctl node check"'), ["/nodes"]);
  assert.deepEqual(links("see `ctl service logs a_bc`"), []);
});
