// Controls the cluster that tests/src/browser.rs has started. Its nodes are m1, w1 and w2.

import { execFile } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { promisify } from "node:util";

export function setting(name: string): string {
  const value = process.env[name];
  if (!value) throw new Error(`${name} is not set; start this script with make`);
  return value;
}

export async function ctl(...args: string[]): Promise<string> {
  return (await promisify(execFile)(setting("TEST_CTL"), args)).stdout.trim();
}

export function createToken(name: string, role: string, ...options: string[]): Promise<string> {
  return ctl("token", "create", name, "-q", "--role", role, ...options);
}

/** Writes a file in the test's temporary directory and returns its path. */
export function writeFile(name: string, text: string): string {
  const path = join(setting("TEST_DIR"), name);
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, text);
  return path;
}

export function deploy(stack: string, compose: string, ...options: string[]): Promise<string> {
  return ctl(
    "stack",
    "deploy",
    "-f",
    writeFile(`${stack}/compose.yaml`, compose),
    ...options,
    stack,
  );
}

/** Freezes the agent of a worker while `work` runs, so that the node goes down. */
export async function withNodeDown(node: string, work: () => Promise<unknown>) {
  const pid = Number(setting(`TEST_PID_${node}`));
  process.kill(pid, "SIGSTOP");
  try {
    await work();
  } finally {
    process.kill(pid, "SIGCONT");
  }
}

/** Points the cluster at a closed loopback port, so that no test can contact a public CA. */
export function disableAcme(): Promise<string> {
  return ctl("ingress", "update", "--acme-directory", "https://127.0.0.1:9/directory");
}
