import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { UserRole, WhoAmIResponseSchema } from "@/generated";
import { keepsAccess, unknownStacks } from "./access";

const { ADMIN, DEPLOYER, VIEWER } = UserRole;

function as(role: UserRole, stacks: string[] = [], grants: string[] = [], name = "user:ann") {
  return create(WhoAmIResponseSchema, { name, access: { role, stacks, grants } });
}

test("a page keeps its data only if the user has lost nothing", () => {
  const shop = as(DEPLOYER, ["shop"], ["port=80"]);
  for (const [change, before, after, keeps] of [
    ["none", shop, shop, true],
    ["another grant", shop, as(DEPLOYER, ["shop"], ["port=80", "port=81"]), true],
    ["another stack", shop, as(DEPLOYER, ["blog", "shop"], ["port=80"]), true],
    ["a lost grant", shop, as(DEPLOYER, ["shop"]), false],
    ["a lost stack", shop, as(DEPLOYER, ["blog"], ["port=80"]), false],
    ["a demotion", as(ADMIN), as(VIEWER), false],
    ["a first limit", as(VIEWER), as(VIEWER, ["shop"]), false],
    ["another user", as(ADMIN), as(ADMIN, [], [], "user:bob"), false],
  ] as const) {
    assert.equal(keepsAccess(before, after), keeps, change);
  }
});

test("a name without a stack is reported, and a pattern is not", () => {
  assert.deepEqual(unknownStacks(["shop", "shpo", "pr-*"], ["shop"]), ["shpo"]);
});
