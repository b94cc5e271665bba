import assert from "node:assert/strict";
import { test } from "node:test";
import { registryHost } from "./registry";

test("a login goes only to a registry that the user has named", () => {
  assert.equal(registryHost(" https://index.docker.io/v1/"), "docker.io");
  assert.equal(registryHost("registry.test:5000/team"), "registry.test:5000");
  for (const address of ["  ", "https://", "/registry.test"])
    assert.throws(() => registryHost(address), /Enter the registry/, address);
});
