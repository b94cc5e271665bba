import assert from "node:assert/strict";
import { test } from "node:test";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { ClusterVolumeSchema, GetClusterStatusResponseSchema, VolumeProtection } from "@/generated";
import { protectionGaps } from "./protection";

const VOLUMES = [create(ClusterVolumeSchema, { id: "v1", name: "db", nodeName: "m1" })];
const BACKED_UP = { policy: {}, backedUpAt: {} };

test("each finding of the cluster status leads to the page that fixes it", () => {
  const cases: [MessageInitShape<typeof GetClusterStatusResponseSchema>, string[]][] = [
    [{}, []],
    [{ backupCoverage: BACKED_UP, notifiers: { healthy: 1, total: 1 } }, []],
    [
      { backupCoverage: { gaps: [{ subject: "volume db", volume: "db" }] }, notifiers: {} },
      [
        "No backup policy /backups",
        "Not covered by backups: volume db /volumes/v1",
        "No notifiers /alerts",
      ],
    ],
    [{ backupCoverage: { policy: {} } }, ["No complete backup yet /backups"]],
    [
      { backupCoverage: { ...BACKED_UP, omittedGaps: 2 } },
      ["Not covered by backups: 2 more /backups"],
    ],
    [{ backupCoverage: { ...BACKED_UP, pending: 2 } }, ["2 volumes without a backup yet /backups"]],
    [{ notifiers: { healthy: 1, total: 2 } }, ["1 of 2 notifiers failing /alerts"]],
    [
      {
        mirrors: {
          db: { protection: VolumeProtection.DEGRADED },
          ok: { protection: VolumeProtection.PROTECTED },
        },
      },
      ["Not protected by its mirror: volume db /volumes/db"],
    ],
  ];
  for (const [status, expected] of cases) {
    const gaps = protectionGaps(create(GetClusterStatusResponseSchema, status), VOLUMES);
    assert.deepEqual(
      gaps.map(({ title, href }) => `${title} ${href}`),
      expected,
    );
  }
});
