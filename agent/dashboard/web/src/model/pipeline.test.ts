import assert from "node:assert/strict";
import { test } from "node:test";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { type GitSource, GitSourceSchema } from "@/generated";
import { countCommits, describeRelations, pipelineOf } from "./pipeline";

const source = (stack: string, fields: MessageInitShape<typeof GitSourceSchema> = {}) => ({
  ...create(GitSourceSchema, fields),
  id: `${stack}-id`,
  stack,
});
const follows = (stack: string, sourceId = `${stack}-id`) => ({ follow: { stack, sourceId } });
const previewOf = (parent: string, branch: string) => ({
  preview: { parent, parentId: `${parent}-id`, branch },
});

const blog = source("blog");
const staging = source("staging");
const shop = source("shop", { ...follows("staging"), previews: {} });
const demo = source("demo", follows("staging"));
const europe = source("europe", follows("shop"));
const ten = source("preview-a", previewOf("shop", "feature/10"));
const two = source("preview-b", previewOf("shop", "feature/2"));
const members = [demo, europe, ten, two, shop, staging];

/** Returns the columns of a pipeline as the names of their stacks. */
function columns(sources: GitSource[], member: GitSource): string[] {
  const { previewGroups, stages } = pipelineOf(sources, member);
  const names = (column: GitSource[]) => column.map(({ stack }) => stack).join(" ");
  const groups = previewGroups.map(({ parent, previews }) => `${parent}: ${names(previews)}`);
  return [...groups, ...stages.map(names)];
}

test("every member has the same pipeline", () => {
  const expected = ["shop: preview-b preview-a", "staging", "demo shop", "europe"];
  for (const member of members) assert.deepEqual(columns([blog, ...members], member), expected);
  assert.deepEqual(columns([blog, ...members], blog), ["blog"]);
});

test("a pipeline has the sources that the user can see", () => {
  assert.deepEqual(columns([europe, shop], europe), ["shop: ", "shop", "europe"]);
  assert.deepEqual(columns([ten, two], ten), ["shop: preview-b preview-a"]);
});

test("previews stay in the pipeline while they are being removed", () => {
  assert.deepEqual(columns([source("shop"), two], two), ["shop: preview-b", "shop"]);
});

test("a new source with the name of the followed one is not followed", () => {
  const orphan = source("shop", follows("staging", "removed-id"));
  assert.deepEqual(columns([orphan, staging], orphan), ["shop"]);
  assert.deepEqual(describeRelations([orphan, staging], staging), []);
});

test("a cycle lists each source once", () => {
  const first = source("a", follows("b"));
  assert.deepEqual(columns([first, source("b", follows("a"))], first), ["b", "a"]);
});

test("relations name the neighbors", () => {
  const cases: [GitSource, string[]][] = [
    [blog, []],
    [source("wiki", { previews: {} }), ["Previews are on"]],
    [two, ["Preview of shop"]],
    [staging, ["Followed by demo, shop"]],
    [shop, ["Follows staging", "Followed by europe", "2 previews"]],
  ];
  for (const [member, expected] of cases)
    assert.deepEqual(describeRelations(members, member), expected);
});

test("a full list of commits may be incomplete", () => {
  assert.equal(countCommits(Array(1)), "1 commit");
  assert.equal(countCommits(Array(50)), "50 or more commits");
});
