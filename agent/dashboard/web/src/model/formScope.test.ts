import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { DiffAction, type ObjectDiff, ObjectDiffSchema } from "@/generated";
import { describeDifferences, keptDifferences, replacedDifferences } from "./formScope";

/** Builds a change from "KIND NAME KEY=VALUE...". */
function change(text: string, action = DiffAction.UPDATE): ObjectDiff {
  const [kind, name, ...entries] = text.split(" ");
  const fields = entries.map((entry) => {
    const [path, revealedAfter] = entry.split("=");
    return { path, revealedAfter };
  });
  return create(ObjectDiffSchema, { kind, name, action, fields });
}

const web = change("service web env.V=broken");
const motd = change("config motd data");
const removed = change("service web image=a", DiffAction.CREATE);
const worker = change("service worker env.NEW=1");

interface Case {
  differences: ObjectDiff[];
  planned: ObjectDiff[];
  edited?: string[];
  kept?: string;
  replaced?: string;
}

const CASES: Record<string, Case> = {
  "a stack that matches its source": { differences: [], planned: [worker] },
  "another service that was rolled back or updated": {
    differences: [web],
    planned: [web, worker],
    kept: "service web (env.V)",
  },
  "another service that was removed": {
    differences: [removed],
    planned: [removed, worker],
    kept: "service web (removed)",
  },
  "a config that was updated": {
    differences: [web, motd],
    planned: [web, worker, motd],
    kept: "service web (env.V), config motd (data)",
  },
  "the form's own config": {
    differences: [motd],
    planned: [motd],
    edited: ["motd"],
    replaced: "config motd (data)",
  },
  "another key of the form's own service": {
    differences: [web],
    planned: [change("service web env.NEW=1 env.V=broken")],
    replaced: "service web (env.V)",
  },
  "the same key of the form's own service": {
    differences: [web],
    planned: [change("service web env.V=new")],
    replaced: "service web (env.V)",
  },
  "a value that the form adopts": { differences: [web], planned: [] },
  "a removed service that shares the edited value": {
    differences: [removed],
    planned: [change("service web image=b", DiffAction.CREATE)],
    replaced: "service web (removed)",
  },
  "an object that a deploy cannot skip": {
    differences: [change("network back internal=true")],
    planned: [change("network back internal=true"), worker],
    replaced: "network back (internal)",
  },
};

for (const [name, { differences, planned, edited = [], ...expected }] of Object.entries(CASES))
  test(`the scope of a form, given ${name}`, () => {
    const kept = keptDifferences({ differences, edited }, planned);
    const deployed = planned.filter(({ name }) => !kept.some((other) => other.name === name));
    const replaced = replacedDifferences({ differences, edited }, deployed);
    assert.equal(describeDifferences(kept), expected.kept ?? "");
    assert.equal(describeDifferences(replaced), expected.replaced ?? "");
  });
