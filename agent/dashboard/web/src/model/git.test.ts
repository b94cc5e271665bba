import assert from "node:assert/strict";
import { test } from "node:test";
import { parseVariables, sshServer } from "./git.ts";

test("only SSH URLs have an SSH server", () => {
  assert.equal(sshServer("git@example.com:acme/shop.git"), "example.com");
  assert.equal(sshServer("ssh://git@example.com:2222/shop"), "example.com:2222");
  assert.equal(sshServer("https://ann@example.com:8443/shop"), "");
});

test("variables keep special characters", () => {
  const text = "# comment\nA=b=$c#d # note\r\n\nexport B=' #e '\nC=";
  assert.deepEqual(parseVariables(text), { A: "b=$c#d", B: " #e ", C: "" });
  assert.throws(() => parseVariables("A=1\npassword"), /Line 2 /);
});
