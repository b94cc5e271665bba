import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { timestampFromMs } from "@bufbuild/protobuf/wkt";
import { RestoreWindowSchema, StackRestoreSchema, VolumeOperationStatusSchema } from "@/generated";
import {
  formatInstant,
  instantsOf,
  localizeTimes,
  pinBackup,
  pinSnapshot,
  suggestedTime,
  toLocalInput,
} from "./restoreWindow";

const [EARLY, LATE] = [timestampFromMs(60_000), timestampFromMs(90_000)];

test("a local time means one instant, or none or two when the clocks change", () => {
  const cases: [string, string, string[]][] = [
    ["UTC", "2026-01-31T12:00:05", ["2026-01-31T12:00:05Z"]],
    // Browsers omit zero seconds.
    ["Europe/Berlin", "2026-01-31T12:00", ["2026-01-31T12:00:00+01:00"]],
    ["America/St_Johns", "2026-01-31T23:59:59", ["2026-01-31T23:59:59-03:30"]],
    ["Europe/Berlin", "2026-03-29T02:30:00", []],
    ["Europe/Berlin", "2026-03-29T03:00:00", ["2026-03-29T03:00:00+02:00"]],
    [
      "Europe/Berlin",
      "2026-10-25T02:30:05",
      ["2026-10-25T02:30:05+02:00", "2026-10-25T02:30:05+01:00"],
    ],
    ["UTC", "", []],
  ];
  for (const [zone, input, expected] of cases) {
    process.env.TZ = zone;
    const instants = instantsOf(input);
    assert.deepEqual(instants.map(formatInstant), expected);
    for (const instant of instants) {
      assert.deepEqual(instant, timestampFromMs(Date.parse(formatInstant(instant))));
      assert.ok(toLocalInput(instant).startsWith(input));
    }
  }
});

test("a refusal names the nearest times in the zone of the picker", () => {
  process.env.TZ = "Europe/Berlin";
  assert.equal(
    localizeTimes("2026-01-31T23:00:05Z and 2026-07-01T10:00:00Z"),
    "2026-02-01T00:00:05+01:00 and 2026-07-01T12:00:00+02:00",
  );
});

test("the picker starts at the latest time that every window has reached", () => {
  const windows = [[{ end: EARLY }, { end: LATE }], [{ end: EARLY }], []].map((intervals) =>
    create(RestoreWindowSchema, { intervals }),
  );
  assert.deepEqual(suggestedTime(windows.slice(0, 1)), LATE);
  assert.deepEqual(suggestedTime(windows), EARLY);
  assert.equal(suggestedTime(windows.slice(2)), undefined);
});

test("a confirmation pins an ID only if no log is replayed", () => {
  const stack = create(StackRestoreSchema, { backup: "b1", backedUpAt: EARLY });
  assert.deepEqual(pinBackup(stack, LATE), { backup: "b1" });
  assert.deepEqual(pinBackup({ ...stack, backup: "" }, LATE), { at: EARLY });
  assert.deepEqual(pinBackup({ ...stack, exactTime: LATE }, LATE), { at: LATE });

  const volume = create(VolumeOperationStatusSchema, { snapshot: { id: "s1" } });
  assert.deepEqual(pinSnapshot(volume, LATE), { snapshot: "s1" });
  assert.deepEqual(pinSnapshot({ ...volume, replayUntil: LATE }, LATE), { at: LATE });
});
