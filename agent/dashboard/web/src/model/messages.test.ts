// Checks what the page makes of the leader's messages. Reads their sources, so it must run
// in agent/dashboard/web.

import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { replaceCommands, TARGETS } from "./advice";

const CRATES = "../../../{manager,manager/core,compose,compose/deploy,proto}/src/**/*.rs";
const NOT_PRODUCT = /\/(tests?|testing|generated)(\/|\.rs$)|_tests?\.rs$/;
/** The files of the requests for which the page has no form, and of notifications. */
const TERMINAL_ONLY = new RegExp(
  `/(${[
    "alerts/message",
    "api/floating_addresses",
    "api/recovery",
    "floating_address/update",
    "join",
    "node/reclaim",
    "restore/recovery",
    "rules/edge",
    "rules/encryption",
  ].join("|")})(/|\\.rs$)`,
);

/** The beginnings of the commands that have no control. "x" is a subcommand that varies. */
const TERMINAL_COMMANDS = `
  -, backup check, backup forget, build prune, cluster, context, ingress dns, ingress inspect,
  ingress share, ingress update, login, migrate, network create, node reclaim, pull, rm, service rm,
  service update, stack build, stack clone --help, stack deploy, stack export, stack promote,
  stack rm -v, stack source update, stats, system, tag, update,
  volume adopt, volume create, volume prune, volume rm, volume verify, x
`;

/** The files that name flags of other programs, or of requests for which the page has no form. */
const TERMINAL_FLAGS: Record<string, string> = {
  "compose/deploy/src/project_mounts/images.rs": "--from",
  "compose/src/stack/build.rs": "--mount",
  "manager/core/src/access/one_off.rs": "--rm",
  "manager/core/src/deploy/traefik.rs": "--providers",
  "manager/core/src/ingress.rs": "--trusted-proxy-add",
  "manager/core/src/ingress/dns.rs": "--credentials --force",
  "manager/core/src/node.rs": "--join --token",
  "manager/core/src/volume/difference.rs": "--sparse",
  "manager/src/api/dns_providers.rs": "--skip-check",
  "manager/src/linearizable_read.rs": "--join --force-new-cluster",
  "manager/src/state_file.rs": "--unlock-key",
  // These flags become part of a quoted command, or of a remedy's note.
  "manager/core/src/backup_policy/validate.rs": "--repository --password-secret",
  "manager/core/src/volume/advice.rs": "--accept",
  "proto/src/api/remedy.rs": "--limit-memory --retry --availability --label-add --all-nodes",
  // The page shows the consequences instead of this message.
  "proto/src/api/consequence.rs": "--accept",
};

/** Returns the string literals that the leader can send, with "x" for each argument. */
function messages() {
  const files = globSync(CRATES).filter(
    (path) => !NOT_PRODUCT.test(path) && !TERMINAL_ONLY.test(path),
  );
  return files.flatMap((path) => {
    const [code = ""] = readFileSync(path, "utf8").split(/#\[cfg\(test\)\]\nmod \w+ \{/);
    const joined = code.replace(/^\s*\/\/.*$/gm, "").replace(/\\\n\s*/g, "");
    return [...joined.matchAll(/"((?:[^"\\\n]|\\.)*)"/g)].map(([, literal = ""]) => ({
      file: path.replace(/^(\.\.\/)+/, ""),
      text: literal.replaceAll('\\"', '"').replace(/\{[^{}]*\}/g, "x"),
    }));
  });
}

const PARTS = messages().flatMap(({ file, text }) =>
  replaceCommands(text, [], "").map((part) => ({ file, ...part })),
);
const HINT = "name the action in words, and put the command or flag in parentheses after them";

test("the page shows only commands that have no control", () => {
  const commands = PARTS.flatMap(({ code }) => (code?.startsWith("ctl ") ? code : []));
  const starts = TERMINAL_COMMANDS.trim().split(/,\s*/);
  const isListed = (command: string) => starts.some((start) => command.startsWith(`ctl ${start}`));

  assert.ok(commands.length > 0);
  const unknown = [...new Set(commands)].filter((command) => !isListed(command));
  assert.deepEqual(unknown, [], HINT);
});

test("the page shows no flag outside a command", () => {
  const unknown = PARTS.flatMap(({ file, text = "" }) => {
    const isPartOfCommand = /^(ctl | ?--)/.test(text);
    const flags = isPartOfCommand ? [] : (text.match(/(?<![\w-])--[a-z][a-z-]+/g) ?? []);
    const allowed = TERMINAL_FLAGS[file]?.split(" ") ?? [];
    return flags.filter((flag) => !allowed.includes(flag)).map((flag) => `${file}: ${flag}`);
  });
  assert.deepEqual(unknown, [], HINT);
});

test("every button that a remedy names exists", () => {
  const views = globSync("src/views/**/*.tsx").map((path) => readFileSync(path, "utf8"));
  const labels = views.join().replaceAll("Create {kind}", "Create secret");
  const exists = (button: string) => new RegExp(`[>"]\\s*${button}\\s*[<"]`).test(labels);

  const buttons = Object.values(TARGETS).flatMap((target) => target?.[1] ?? []);
  const missing = buttons.filter((button) => !exists(button));
  assert.deepEqual(missing, []);
});
