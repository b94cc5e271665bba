import assert from "node:assert/strict";
import { test } from "node:test";
import { ProtectionArea } from "@/generated";
import { pageOf } from "./protection";

test("each finding leads to the page that fixes it", () => {
  const cases: [ProtectionArea, string, string][] = [
    [ProtectionArea.BACKUPS, "", "/backups"],
    [ProtectionArea.BACKUPS, "v1", "/volumes/v1"],
    [ProtectionArea.MIRRORS, "v1", "/volumes/v1"],
    [ProtectionArea.NOTIFIERS, "", "/alerts"],
  ];
  for (const [area, volumeId, expected] of cases) {
    assert.equal(pageOf({ area, volumeId }), expected);
  }
});
