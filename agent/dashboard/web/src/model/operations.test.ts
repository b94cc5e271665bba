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

test("the copy of a preview's data is not called a clone", () => {
  const copy = { kind: OperationKind.CLONE, subject: "volume data" };
  assert.equal(operationName(copy, true), "data copy of volume data");
  assert.equal(operationName(copy), "clone of volume data");
});

test("a deployer cancels neither a move nor an operation outside its stacks", () => {
  assert.ok(needsAdmin({ kind: OperationKind.MOVE, stacks: ["shop"] }));
  assert.ok(needsAdmin({ kind: OperationKind.BACKUP, stacks: [] }));
  assert.ok(!needsAdmin({ kind: OperationKind.BACKUP, stacks: ["shop"] }));
});
