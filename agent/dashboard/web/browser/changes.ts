// The changes and faults that live_views.ts draws from.

import assert from "node:assert/strict";
import { renameSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { ctl, deploy, setting, withNodeDown, writeFile } from "./cluster.ts";
import type { startRelay } from "./relay.ts";

export const GUEST = "guest";
export const BACKUP_DIR = `${setting("TEST_DIR")}/backups`;
const NODE_STATE_TIMEOUT_MS = 60_000;
const POLL_INTERVAL_MS = 250;

export type Pick = <T>(...choices: [T, ...T[]]) => T;

/** Returns a function that chooses among its arguments. The generator is Park and Miller's. */
export function picker(seed: number): Pick {
  let state = seed;
  return (...choices) => {
    state = (state * 48_271) % 2_147_483_647;
    return choices[state % choices.length] ?? choices[0];
  };
}

export function project(stack: string, password: string, web: object = {}): string {
  const idle = { image: "busybox", init: true, command: "sleep 86400", stop_grace_period: "0s" };
  const deployment = { replicas: 2, update_config: { parallelism: 0, monitor: "1s" } };
  const services = {
    web: {
      ...idle,
      command: "httpd -f",
      environment: { PASSWORD: password },
      "x-shoal-ingress": [{ host: `${stack}.example.com`, port: 80, tls: "internal" }],
      deploy: deployment,
      ...web,
    },
    db: { ...idle, volumes: ["data:/data"] },
  };
  return JSON.stringify({ services, volumes: { data: {} } });
}

async function untilDown(node: string) {
  const deadline = Date.now() + NODE_STATE_TIMEOUT_MS;
  while (!new RegExp(`${node}.*down`, "i").test(await ctl("node", "ls"))) {
    if (Date.now() > deadline) throw new Error(`${node} did not go down`);
    await sleep(POLL_INTERVAL_MS);
  }
}

/** Returns the changes by name. The cluster may refuse one, such as scaling a removed stack. */
export function changes(pick: Pick, relay: Awaited<ReturnType<typeof startRelay>>) {
  const stack = () => pick("shop", "shop", "blog");
  const word = () => pick("red", "green", "blue");
  const release = (web?: object, ...options: string[]) => {
    const name = stack();
    return deploy(name, project(name, word(), web), "--detach", ...options);
  };
  /** Creates an object, or removes it if it exists. */
  const toggle = (create: string[], remove: string[]) => ctl(...create).catch(() => ctl(...remove));
  const payload = (kind: string, name = word()) =>
    toggle([kind, "create", name, writeFile("value", word())], [kind, "rm", name]);

  return {
    deploy: () => release(),
    "deploy a crash": () => release({ command: "false" }),
    "deploy a crash with a rollback": () => release({ command: "false" }, "--rollback-on-failure"),
    "deploy what cannot be placed": () =>
      release({ deploy: { placement: { constraints: ["node.labels.absent==true"] } } }),
    "roll back": () => ctl("stack", "rollback", "--detach", stack()),
    scale: () => ctl("service", "scale", "--detach", `${stack()}_web=${pick(0, 1, 3)}`),
    "change a service": () =>
      ctl("service", "update", "--detach", "--env-add", `COLOR=${word()}`, `${stack()}_web`),
    "stop or start": () => ctl("stack", pick("stop", "start", "start"), "--detach", stack()),
    "remove a stack": () => ctl("stack", "rm", "--detach", "blog"),
    "kill a task": () => ctl("kill", `${stack()}_${pick("web", "db")}.1`),
    "label a node": () => ctl("node", "update", "--label-add", `color=${word()}`, pick("w1", "w2")),
    "pause a node": () => ctl("node", "update", "--availability", pick("pause", "active"), "w1"),
    "lose a node": async () => {
      await ctl("cluster", "update", "--node-down-after", "3s");
      await withNodeDown("w2", async () => {
        await untilDown("w2").finally(() => ctl("cluster", "update", "--node-down-after", "60s"));
      });
    },
    secret: () => payload("secret"),
    config: () => payload("config"),
    network: (name = word()) =>
      toggle(["network", "create", "--driver", "overlay", name], ["network", "rm", name]),
    token: (name = word()) =>
      toggle(["token", "create", name, "--role", "viewer"], ["token", "revoke", name]),
    notifier: () =>
      toggle(["notify", "add", "ops", "http://127.0.0.1:9/hook"], ["notify", "rm", "ops"]),
    silence: () => ctl("notify", "silence", pick("3s", "1h"), "--stack", stack()),
    "backup policy": () =>
      ctl("backup", "policy", "set", "--schedule", pick("0 3 1 1 *", "0 4 1 1 *")),
    "back up": () => ctl("backup", "run", "--detach"),
    "back up while the directory is missing": async () => {
      const moved = `${BACKUP_DIR}.moved`;
      renameSync(BACKUP_DIR, moved);
      await assert.rejects(ctl("backup", "run")).finally(() => renameSync(moved, BACKUP_DIR));
    },
    "change the guest's role": () =>
      ctl("token", "update", GUEST, "--role", pick("viewer", "deployer")),
    "change the guest's stacks": () =>
      toggle(
        ["token", "update", GUEST, "--stack-rm", "shop"],
        ["token", "update", GUEST, "--stack-add", "shop"],
      ),
    "deploy while the browser is offline": async () => {
      relay.disconnect();
      await release().finally(relay.reconnect);
    },
  };
}
