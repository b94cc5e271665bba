import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { type ComposeProject, ComposeProjectSchema } from "@/generated";
import { fileText, withFile } from "./files";
import { rebase } from "./rebase";

/** Files, and variables whose names start with `$`. */
type Contents = Record<string, string>;

function projectOf(contents: Contents): ComposeProject {
  let project = create(ComposeProjectSchema);
  for (const [name, text] of Object.entries(contents)) {
    if (name.startsWith("$")) project.variables[name] = text;
    else project = withFile(project, name, text);
  }
  return project;
}

const contentsOf = ({ files, variables }: ComposeProject) => ({
  ...Object.fromEntries(files.map((file) => [file.path, fileText(file)])),
  ...variables,
});

test("a draft keeps what a later revision has changed", () => {
  const cases: [base: Contents, mine: Contents, theirs: Contents, merged: Contents][] = [
    [
      { env: "A=1", page: "1" },
      { env: "A=1", page: "2" },
      { env: "A=2", page: "1" },
      { env: "A=2", page: "2" },
    ],
    [{ a: "1\n2\n3\n" }, { a: "x\n2\n3\n" }, { a: "1\n2\ny\n" }, { a: "x\n2\ny\n" }],
    [{ a: "1", b: "1" }, { b: "1", c: "1" }, { a: "1" }, { c: "1" }],
    [{ a: "1" }, { a: "2" }, { a: "2" }, { a: "2" }],
    [
      { $A: "1", $B: "1" },
      { $B: "1", $C: "1" },
      { $A: "1", $B: "2" },
      { $B: "2", $C: "1" },
    ],
  ];
  for (const [base, mine, theirs, merged] of cases) {
    const { project, conflicts } = rebase(projectOf(base), projectOf(mine), projectOf(theirs));
    assert.deepEqual([contentsOf(project), conflicts], [merged, []]);
  }
});

test("different edits of one line or variable conflict", () => {
  const base = projectOf({ a: "1\n", gone: "1", $A: "1" });
  const mine = { a: "2\n", gone: "2", $A: "2", own: "1" };
  const theirs = { a: "3\n", $A: "3" };
  for (const [winner, merged] of [
    ["mine", mine],
    ["theirs", { ...theirs, own: "1" }],
  ] as const) {
    const { project, conflicts } = rebase(base, projectOf(mine), projectOf(theirs), winner);
    assert.deepEqual([contentsOf(project), conflicts], [merged, ["a", "gone", "the variable $A"]]);
  }
});
