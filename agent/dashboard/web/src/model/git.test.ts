import assert from "node:assert/strict";
import { test } from "node:test";
import { holdsDomainGrant, sshServer } from "./git.ts";

test("only SSH URLs have an SSH server", () => {
  assert.equal(sshServer("git@example.com:acme/shop.git"), "example.com");
  assert.equal(sshServer("ssh://git@example.com:2222/shop"), "example.com:2222");
  assert.equal(sshServer("https://ann@example.com:8443/shop"), "");
});

test("a deployer passes on only the host names that it holds", () => {
  const cases: [held: string, grant: string, expected: boolean][] = [
    ["domain=shop.example.com", "domain=shop.example.com", true],
    ["domain=*.example.com", "domain=shop.example.com", true],
    ["domain=shop-*.example.com", "domain=shop-eu.example.com", true],
    ["domain=*.example.com", "domain=example.com", false],
    ["domain=shop.example.com", "domain=*.example.com", false],
    ["port=80", "port=80", false],
    ["host", "domain=shop.example.com", false],
  ];
  for (const [held, grant, expected] of cases)
    assert.equal(holdsDomainGrant([held], grant), expected, `${held} for ${grant}`);
});
