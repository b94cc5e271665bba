import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { TemplateEntrySchema } from "@/generated";
import { searchTemplates, webUrl } from "./catalog";

test("a search lists matching names first and unavailable entries last", () => {
  const entries = [
    { name: "git-broken", unavailableReason: "invalid" },
    { name: "forge", tags: ["git"] },
    { name: "wiki" },
    { name: "gitea" },
  ].map((entry) => create(TemplateEntrySchema, entry));
  const names = searchTemplates(entries, "Git").map(({ name }) => name);
  assert.deepEqual(names, ["gitea", "forge", "git-broken"]);
});

test("only a link to a website is followed", () => {
  const refused = [
    " JavaScript:alert(1)",
    "data:text/html,x",
    "/tokens",
    "//a.org",
    "https://a.org@b.org",
    "",
  ];
  for (const text of refused) assert.equal(webUrl(text), undefined, text);
  assert.equal(webUrl("https://a.org/docs")?.host, "a.org");
});
