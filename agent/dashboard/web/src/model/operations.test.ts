import assert from "node:assert/strict";
import { test } from "node:test";
import { OperationKind } from "@/generated";
import { needsAdmin, operationName } from "./operations";

test("an operation of an unknown kind still has a name", () => {
  const name = (kind: number) => operationName({ kind, subject: "stack shop" });
  assert.equal(name(OperationKind.IMAGE_UPDATE), "image update of stack shop");
  assert.equal(name(OperationKind.UNSPECIFIED), "operation of stack shop");
  assert.equal(name(999), "operation of stack shop");
});

test("a deployer cancels neither a move nor an operation outside its stacks", () => {
  assert.ok(needsAdmin({ kind: OperationKind.MOVE, stacks: ["shop"] }));
  assert.ok(needsAdmin({ kind: OperationKind.BACKUP, stacks: [] }));
  assert.ok(!needsAdmin({ kind: OperationKind.BACKUP, stacks: ["shop"] }));
});
