// Reads the sources, so it must run in agent/dashboard/web.

import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { replaceCommands } from "./advice";
import { COMMANDS, PASSAGES, withoutFlags } from "./controls";

const CRATES = "../../../{manager,manager/core,compose,compose/deploy,proto}/src/**/*.rs";
const NOT_PRODUCT = /\/(tests?|testing|generated)(\/|\.rs$)|_tests?\.rs$/;

/** The beginnings of the commands that have no control. "x" is a subcommand that varies. */
const TERMINAL_COMMANDS = `
  -, backup check, backup forget, build prune, cluster, context, ingress dns, ingress inspect,
  ingress share, ingress update, login, migrate, network create, node reclaim, pull, rm, service rm,
  service update, stack build, stack clone --help, stack deploy, stack export, stack promote,
  stack restore, stack rm -v, stack source update, stack sync, stats, system, tag, update,
  volume adopt, volume create, volume prune, volume rm, volume verify, x
`;

/** The flags that have no control, or that only a request from a terminal can provoke. */
const TERMINAL_FLAGS = `
  --accept, --address-webhook, --all-nodes, --availability, --credentials, --end-containers,
  --force, --force-new-cluster, --forget-data-dir, --from, --join, --keep-data, --keep-drill-data,
  --keep-secrets, --keep-tokens, --label-add, --limit-memory, --mount, --name, --node,
  --preview-inherit, --preview-var, --propagation-delay, --propagation-timeout, --providers,
  --recovery-key-file, --restore-secrets, --retry, --revoke-tokens, --rm, --skip-check, --snapshots,
  --sparse, --token, --trusted-proxy-add, --unlock-key, --userns
`;

const entries = (list: string) => list.trim().split(/,\s*/);

/** Returns the string literals that the leader can send, with "x" for each argument. */
function messages(): string[] {
  const files = globSync(CRATES).filter((path) => !NOT_PRODUCT.test(path));
  return files.flatMap((path) => {
    const [code = ""] = readFileSync(path, "utf8").split(/#\[cfg\(test\)\]\nmod \w+ \{/);
    const joined = code.replace(/^\s*\/\/.*$/gm, "").replace(/\\\n\s*/g, "");
    const literals = [...joined.matchAll(/"((?:[^"\\\n]|\\.)*)"/g)];
    return literals.map(([, text = ""]) => text.replaceAll('\\"', '"').replace(/\{[^{}]*\}/g, "x"));
  });
}

const MESSAGES = messages();
const PARTS = MESSAGES.flatMap((message) => replaceCommands(message, [], ""));

test("a message names only commands that have no control", () => {
  const commands = PARTS.flatMap(
    ({ text, code }) => (!text && code?.startsWith("ctl ") && code) || [],
  );
  const isListed = (command: string) =>
    entries(TERMINAL_COMMANDS).some((start) => command.startsWith(`ctl ${start}`));

  assert.ok(commands.length > 0);
  const unknown = [...new Set(commands)].filter((command) => !isListed(command));
  assert.deepEqual(unknown, [], "add these to COMMANDS, or else to TERMINAL_COMMANDS");
});

test("a message names only flags that have no control", () => {
  const sentences = PARTS.flatMap(({ text = "" }) => (/^(ctl | ?--)/.test(text) ? [] : text));
  const unknown = sentences.filter((text) =>
    text
      .match(/(?<![\w-])--[a-z][a-z-]+/g)
      ?.some((flag) => !entries(TERMINAL_FLAGS).includes(flag)),
  );
  assert.deepEqual(unknown, [], "add these to PASSAGES, or else their flags to TERMINAL_FLAGS");
});

test("every passage is part of a message", () => {
  const unused = Object.keys(PASSAGES).filter(
    (passage) => !MESSAGES.some((message) => message.includes(passage.split("*")[0] ?? "")),
  );
  assert.deepEqual(unused, []);
});

test("every button that stands for a command exists", () => {
  const views = globSync("src/views/**/*.tsx").map((path) => readFileSync(path, "utf8"));
  const exists = (button: string) =>
    views.some((view) => new RegExp(`[>"]\\s*${button}\\s*[<"]`).test(view));

  const buttons = Object.values(COMMANDS).flatMap(([, button]) => button ?? []);
  const missing = buttons.filter((button) => !exists(button));
  assert.deepEqual(missing, []);
});

test("a flag in the output of another program stays", () => {
  const output = "app: unknown option --domain; npm ci --force failed";
  assert.equal(withoutFlags(output), output);
});
