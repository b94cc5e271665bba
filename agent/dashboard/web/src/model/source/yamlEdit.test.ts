import assert from "node:assert/strict";
import { test } from "node:test";
import { editYaml } from "./yamlEdit";
import { getIn, readYaml, type Value } from "./yamlValue";

const CASES: Record<string, [before: string, path: string, value: Value, after: string]> = {
  "keeps comments and spacing": [
    "# a\na:   1.10  # b\n\nb:   x  # c\n",
    "b",
    "z",
    "# a\na:   1.10  # b\n\nb:   z  # c\n",
  ],
  "keeps the quotes": ["a: 'x'\n", "a", "it's", "a: 'it''s'\n"],
  "keeps CRLF and the BOM": ["\uFEFFa: 1\r\n", "b.c", "x", "\uFEFFa: 1\r\nb:\r\n  c: x\r\n"],
  "adds before the next comment": [
    "a:\n    b: 1 # b\n\n# z\nz: 1",
    "a.c.d",
    2,
    "a:\n    b: 1 # b\n    c:\n        d: 2\n\n# z\nz: 1",
  ],
  "adds after a block scalar": ["a: |\n  x\n\n", "b", 1, "a: |\n  x\nb: 1\n\n"],
  "adds to a flow mapping": ["a: { b: 1 }\n", "a.c", "x,z", 'a: { b: 1, c: "x,z" }\n'],
  "adds to an unindented list": ["a:\n- x\n", "a", ["x", "z"], "a:\n- x\n- z\n"],
  "fills an empty value": ["a: # c\nz:\n", "a.b", 1, "a: # c\n  b: 1\nz:\n"],
  "turns a scalar into a list": ["a: 'x' # c\n", "a", ["x", "z"], "a: # c\n  - 'x'\n  - z\n"],
  "turns a mapping into a list": [
    "a:\n  b: 1 # c\n  d: 2\n",
    "a",
    [{ b: 1, d: 2 }, "z"],
    "a:\n  - b: 1 # c\n    d: 2\n  - z\n",
  ],
  "replaces a mapping": ["a:\n  b: 1\nc: 2\n", "a", false, "a: false\nc: 2\n"],
  "removes a list item": ["a:\n  - x\n  # z\n  - z\n", "a", ["z"], "a:\n  # z\n  - z\n"],
  "removes a flow entry": ["{a: 1, b: 2}", "b", undefined, "{a: 1}"],
  "extends an alias": ["a: &x {b: 1}\nc: *x\n", "c.b", 2, "a: &x {b: 1}\nc:\n  <<: *x\n  b: 2\n"],
  "keeps merged siblings": [
    "a: &x {e: {b: 1}}\nc:\n  <<: *x\n",
    "c.e.d",
    2,
    'a: &x {e: {b: 1}}\nc:\n  <<: *x\n  e:\n    b: "1"\n    d: 2\n',
  ],
  "spares the users of an anchor": [
    "a: &x\n  b: 1\nc:\n  <<: *x\n",
    "a.d",
    2,
    "a: &x\n  b: 1\n  d: 2\nc:\n  <<: *x\n  d: !reset null\n",
  ],
  "overrides a reset": ["a: !reset null\n", "a", ["x"], "a: !override\n  - x\n"],
};

for (const [name, [before, path, value, after]] of Object.entries(CASES))
  test(`an edit ${name}`, () => assert.equal(editYaml(before, path.split("."), value), after));

test("a shared edit changes the anchor", () => {
  const text = "a: &x {b: 1}\nc: {<<: [*x]}\n";
  assert.equal(editYaml(text, ["c", "b"], 2, true), text.replace("1", "2"));
});

test("any text survives in any style", () => {
  const values = ["", "no", "null", "022", "a: b", "a #b", "*x", " a\n b\n", "'\"\\", "[", "é"];
  for (const text of ["a: x", "a: 'x'", "{a: x}", "{a}", "a:", "a: >\n  x\nb: 1"])
    for (const value of values)
      assert.equal(getIn(readYaml(editYaml(text, ["a"], value)), ["a"]), value);
});

test("an edit that would break an alias is refused", () => {
  assert.throws(() => editYaml("a: &x 1\nb: *x\n", ["a"], undefined), /anchor &x/);
});
