// biome-ignore-all lint/suspicious/noTemplateCurlyInString: these are compose variables

import assert from "node:assert/strict";
import { test } from "node:test";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { ComposeProjectSchema, GitSourceSchema, ProposeEditResponseSchema } from "@/generated";
import { readFile, withFile } from "./files";
import { gitChange } from "./git";
import { removeGitEnvironment, setGitEnvironment } from "./gitEnvironment";
import { addRoutes, copyRoutes, removeRoute, setRoutePort } from "./routes";
import { DOMAINS_FILE, editableProject } from "./storedFiles";
import { getIn, readYaml } from "./yamlValue";

const SECRET = "sk_live";
const web = (settings: string) => `services: {web: {${settings}}}`;

/** What the server proposes. The tests of the compose crate cover its answers. */
type Answer = MessageInitShape<typeof ProposeEditResponseSchema>;
const answering = (answer: Answer) => async () => create(ProposeEditResponseSchema, answer);
const editOf = (path: string): Answer => ({
  envFiles: [{ path, content: new TextEncoder().encode(`KEY=${SECRET}\n`) }],
  assignedVariables: ["KEY"],
});

/** Returns a source and the project to edit. Files named *.yaml are its compose files. */
function stackOf(
  files: Record<string, string>,
  settings: MessageInitShape<typeof GitSourceSchema> = {},
  overrideFile = "",
) {
  const git = create(GitSourceSchema, settings);
  const empty = create(ComposeProjectSchema, {
    composeFiles: Object.keys(files).filter((path) => path.endsWith(".yaml")),
    variables: Object.fromEntries(git.variables.map((name) => [name, "old"])),
  });
  const deployed = Object.entries(files).reduce(
    (project, file) => withFile(project, ...file),
    empty,
  );
  return { git, project: editableProject(deployed, git, overrideFile) };
}

async function setKey({ git, project }: ReturnType<typeof stackOf>, answer: Answer = {}) {
  const change = { service: "web", name: "KEY", current: "old", value: SECRET };
  const alternatives = await setGitEnvironment(answering(answer), git, project, change);
  return alternatives.map((alternative) => gitChange(git, project, alternative.project));
}

const inOverride = (text: string | undefined, key: string) =>
  getIn(readYaml(text ?? ""), ["services", "web", key]);

test("a value is stored without a commit, and is in no patch", async () => {
  const own = ["WEB_KEY", "shoal.override.yaml"];
  const cases: [settings: string, answer: Answer, stored: string[]][] = [
    ["image: app", {}, ["KEY", "shoal.override.yaml"]],
    ["env_file: .env", {}, ["KEY"]],
    ["env_file: .env", editOf(".env"), ["KEY"]],
    ["env_file: [{path: ./.env, required: false}]", {}, ["KEY"]],
    ['environment: {KEY: "${API:-old}"}', { assignments: { API: SECRET } }, ["API"]],
    ["environment: [KEY]", { assignments: { KEY: SECRET } }, ["KEY"]],
    ["environment: [KEY=old]", { template: SECRET }, own],
    ["env_file: [.env, db.env]", editOf("db.env"), own],
    ['command: "$KEY"', { referencedVariables: ["KEY"] }, own],
  ];
  for (const [settings, answer, stored] of cases) {
    const changes = await setKey(stackOf({ "compose.yaml": web(settings) }), answer);
    assert.deepEqual([changes[0]?.patch, changes[0]?.storedNames], ["", stored], settings);
    for (const { patch, overridePatch } of changes)
      assert.ok(!(patch + overridePatch).includes(SECRET), settings);
  }
});

test("a new variable is referred to in the override file, or in a patch", async () => {
  const [stored, committed] = await setKey(stackOf({ "compose.yaml": web("image: app") }));
  assert.equal(
    stored?.request.overrideFile,
    "services:\n  web:\n    environment:\n      KEY: ${KEY:?}\n",
  );
  assert.match(committed?.patch ?? "", /KEY: "\$\{KEY:\?\}"/);
  assert.deepEqual(committed?.request.setVariables, { KEY: SECRET });
});

test("an edit keeps the references in a value, and the stored override file", async () => {
  const files = { "compose.yaml": web('environment: {KEY: "u:${PW}@db"}') };
  const override = "# Mine\nservices:\n  web:\n    init: true\n";
  const [change] = await setKey(stackOf(files, {}, override), {
    template: "u:${PW}@db2",
    keepsReferences: true,
  });
  assert.ok(change?.request.overrideFile?.startsWith(override));
  assert.deepEqual(inOverride(change?.request.overrideFile, "environment"), { KEY: "u:${PW}@db2" });
});

test("a stored env file changes without the names that a sync has appended", async () => {
  const files = { "compose.yaml": web("env_file: .env"), ".env": "KEY=old\nOTHER\n" };
  const stack = stackOf(files, { secretFiles: [".env"], variables: ["OTHER"] });
  assert.equal(readFile(stack.project, ".env"), "KEY=old\n");
  const [change] = await setKey(stack, editOf(".env"));
  const content = change?.request.setSecretFiles[".env"];
  assert.equal(new TextDecoder().decode(content), `KEY=${SECRET}\n`);
});

test("a mounted .env with stored values cannot get into a patch", () => {
  const files = { "compose.yaml": web("volumes: [./.env:/env]"), ".env": `A=1\nKEY=${SECRET}\n` };
  const { git, project } = stackOf(files, { variables: ["KEY"] });
  assert.equal(readFile(editableProject(project, git, "", [".env"]), ".env"), "");
});

test("a variable that arrives through .env is removed from the source", async () => {
  const files = { "compose.yaml": web("env_file: .env"), ".env": "KEY\n" };
  const { git, project } = stackOf(files, { variables: ["KEY"] });
  const edited = await removeGitEnvironment(answering({}), git, project, {
    service: "web",
    name: "KEY",
  });
  const change = gitChange(git, project, edited);
  assert.deepEqual([change.patch, change.request.removeVariables], ["", ["KEY"]]);
});

test("a stored variable that another service reads is not removed unasked", async () => {
  const compose = "services: {web: {env_file: .env}, job: {env_file: .env}}";
  const files = { "compose.yaml": compose, ".env": "KEY\n" };
  const { git, project } = stackOf(files, { variables: ["KEY"] });
  const removed = removeGitEnvironment(answering({}), git, project, {
    service: "web",
    name: "KEY",
  });
  await assert.rejects(removed, { others: ["job"] });
});

test("an env file that the repository lacks is stored", () => {
  const { git, project } = stackOf({ "compose.yaml": web("") }, { spec: { directory: "a/b" } });
  const edited = withFile(withFile(project, ".env", "A=1"), "/checkout/a/db.env", "B=1");
  const { patch, storedNames } = gitChange(git, project, edited);
  assert.deepEqual([patch, storedNames], ["", [".env", "../db.env"]]);
});

test("domains are added, changed and removed without a commit", () => {
  const files = {
    "shoal.generated.yaml": web("build: ."),
    [DOMAINS_FILE]: 'services:\n  "web":\n    x-shoal-ingress: ["a.org:80"]\n',
  };
  const { git, project } = stackOf(files, { domains: [{ host: "a.org", port: 80 }] });
  const copied = copyRoutes(project, "web", "a.org", 1, { host: "b.org" }, true);
  const added = addRoutes(copied, "web", [{ host: "c.org", port: 81 }], true);
  const change = gitChange(git, project, removeRoute(added, "web", "a.org", "/"));
  assert.deepEqual([change.patch, change.lostFiles], ["", []]);
  assert.deepEqual(change.request.removeDomains, ["a.org"]);
  assert.deepEqual(inOverride(change.request.overrideFile, "x-shoal-ingress"), [
    "b.org:80",
    "c.org:81",
  ]);

  const moved = gitChange(
    git,
    project,
    setRoutePort(project, "web", { host: "a.org", path: "/" }, 81),
  );
  assert.deepEqual([moved.patch, moved.lostFiles, moved.request.removeDomains], ["", [], []]);
  assert.deepEqual(moved.request.setDomains, [{ host: "a.org", service: "", port: 81 }]);

  const edited = withFile(project, DOMAINS_FILE, `${readFile(project, DOMAINS_FILE)}# More\n`);
  assert.deepEqual(gitChange(git, project, edited).lostFiles, [DOMAINS_FILE]);
});
