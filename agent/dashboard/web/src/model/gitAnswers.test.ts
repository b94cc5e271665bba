import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { GitMissingInputsSchema, GitSourceSchema } from "@/generated";
import { readAnswers, readCopiedValues, summarizeMissing } from "./gitAnswers";

const missing = create(GitMissingInputsSchema, {
  grants: [{ grant: "port=80" }, { grant: "docker-socket", mustBeNamed: true }],
  variables: [{ name: "KEY", required: true }, { name: "LEVEL" }],
  files: [".env", "key.pem"],
});

function answer(fields: Record<string, string>) {
  return readAnswers(
    missing,
    (name) => fields[name] ?? "",
    new Map([["key.pem", new Blob(["k"])]]),
  );
}

test("one answer has the grants, and only the values that were given", async () => {
  assert.equal(summarizeMissing(missing), "2 grants, 2 variables and 2 files");
  assert.deepEqual(await answer({ "grant:docker-socket": "docker-socket", "variable:KEY": "1" }), {
    acceptGrants: true,
    addGrants: ["docker-socket"],
    setVariables: { KEY: "1" },
    setSecretFiles: { "key.pem": new TextEncoder().encode("k") },
  });
});

test("accepting the list does not grant the Docker socket", async () => {
  await assert.rejects(answer({ "grant:docker-socket": "yes" }), /Type docker-socket/);
});

test("a copy of a source gets only the values that were entered", async () => {
  const original = create(GitSourceSchema, {
    variables: ["KEY", "LEVEL"],
    secretFiles: ["typed", "uploaded", "skipped"],
  });
  const form: Record<string, string> = { "variable:KEY": "a=$b", "file:typed": "A" };
  const uploads = new Map([["uploaded", new Blob(["B"])]]);
  assert.deepEqual(await readCopiedValues(original, (name) => form[name] ?? "", uploads), {
    setVariables: { KEY: "a=$b" },
    setSecretFiles: { typed: Uint8Array.of(65), uploaded: Uint8Array.of(66) },
  });
});
