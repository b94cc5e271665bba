import assert from "node:assert/strict";
import { test } from "node:test";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { ClusterVolumeSchema, VolumeOperationKind as Kind, VolumePhase } from "@/generated";
import { latestOperation, replacementOf, restoredName, unprotectedByMove } from "./volumes";

const volume = (fields: MessageInitShape<typeof ClusterVolumeSchema>) =>
  create(ClusterVolumeSchema, fields);

test("a failed backup attempt hides the result of the backup before it", () => {
  const cases: [Kind, VolumePhase, string, boolean][] = [
    [Kind.BACKUP, VolumePhase.SUCCEEDED, "", true],
    [Kind.BACKUP, VolumePhase.SUCCEEDED, "node w1 is down", false],
    [Kind.BACKUP, VolumePhase.ONLINE, "node w1 is down", true],
    [Kind.MOVE, VolumePhase.SUCCEEDED, "node w1 is down", true],
  ];
  for (const [kind, phase, error, isShown] of cases) {
    const shown = latestOperation(volume({ operation: { kind, phase }, backup: { error } }));
    assert.equal(shown !== undefined, isShown, `${kind} ${phase} ${error}`);
  }
});

test("a restored copy gets a name that is free", () => {
  assert.equal(restoredName("db", ["db"]), "db-restored");
  assert.equal(restoredName("db", ["db-restored", "db-restored-2"]), "db-restored-3");
});

test("a stale copy tells what replaced it, and when", () => {
  const record = volume({
    replacements: [
      { copyId: "a", operation: Kind.MOVE, nodeName: "w2", replacedAt: { seconds: 1n } },
      { copyId: "b", operation: Kind.RESTORE, nodeName: "w2", replacedAt: { seconds: 2n } },
    ],
    staleCopies: [{ copyId: "c", supersededAt: { seconds: 3n } }],
  });
  const described = ["a", "b", "c", "d"].map((copyId) => {
    const { cause, at } = replacementOf({ copyId }, record);
    return `${cause} ${at?.seconds}`;
  });
  assert.deepEqual(described, [
    "A move to w2 1",
    "A restore on w2 2",
    "Another copy 3",
    "Another copy undefined",
  ]);
});

test("a move asks for consent for each mirror that does not go to its standby", () => {
  const on = (name: string, service: string, standby?: string) =>
    volume({
      id: name,
      name,
      nodeId: "n1",
      users: [{ service }],
      mirror: standby ? { standby: { nodeId: standby } } : undefined,
    });
  const [db, files] = [on("db", "app", "n2"), on("files", "app")];
  const all = [db, files, on("other", "blog", "n3")];

  assert.deepEqual(unprotectedByMove(db, "", all), []);
  assert.deepEqual(unprotectedByMove(db, "n3", all), ["db"]);
  assert.deepEqual(unprotectedByMove(files, "n2", all), []);
  assert.deepEqual(unprotectedByMove(files, "n3", all), ["db"]);
});
