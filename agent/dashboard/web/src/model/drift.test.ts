import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { ObjectDiffSchema, StackDriftSchema } from "@/generated";
import { driftTouchedBy } from "./drift";

test("a plan touches only the changes by hand that have its keys", () => {
  const fields = [{ path: "environment.MODE" }, { path: "configs[/app.conf].data" }];
  const changes = [create(ObjectDiffSchema, { kind: "service", name: "web", fields })];
  const cases: [name: string, keys: string[], uploaded: boolean, expected: number][] = [
    ["web", ["image", "environment.MODE"], false, 1],
    ["web", ["configs[/app.conf]"], false, 1],
    ["web", [], false, 1],
    ["web", ["environment.MO"], false, 0],
    ["web", ["environment.MODE"], true, 0],
    ["db", ["environment.MODE"], false, 0],
  ];
  for (const [name, keys, uploaded, expected] of cases) {
    const drift = create(StackDriftSchema, { kind: "service", name, keys, uploaded });
    assert.equal(driftTouchedBy(changes, [drift]).length, expected, `${name} ${keys}`);
  }
});
