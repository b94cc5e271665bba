// biome-ignore-all lint/suspicious/noTemplateCurlyInString: these are compose variables

import assert from "node:assert/strict";
import { test } from "node:test";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  type ComposeProject,
  ComposeProjectSchema,
  GitSourceSchema,
  ProposeEditResponseSchema,
} from "@/generated";
import { readBackup, setBackup } from "./backup";
import { suggest } from "./completion";
import { changedFiles, fileText, withFile } from "./files";
import { gitChange } from "./git";
import { formatPatch } from "./patch";
import type { Propose } from "./proposal";
import {
  addRoutes,
  copyRoutes,
  removeRoute,
  setRoutePort,
  sourceHost,
  unpublishPort,
} from "./routes";
import { removeEnvironment, setEnvironment, setImage, withReplicas } from "./service";
import { withUploads } from "./upload";
import { asList, getIn, readYaml } from "./yamlValue";

const web = (settings: string) => `services: {web: {${settings}}}`;

/** Stands in for the server, whose answers the tests of the compose crate cover. */
const answering =
  (response: MessageInitShape<typeof ProposeEditResponseSchema> = {}): Propose =>
  async () =>
    create(ProposeEditResponseSchema, response);
const fileOf = (path: string, text: string) => ({ path, content: new TextEncoder().encode(text) });

function projectOf(files: Record<string, string>, composeFiles: string[] = []) {
  const empty = create(ComposeProjectSchema, { composeFiles });
  return Object.entries(files).reduce((project, file) => withFile(project, ...file), empty);
}

function changes(from: ComposeProject, to = from) {
  return Object.fromEntries(
    changedFiles(from, to).map(({ path, after }) => [path, fileText(after)]),
  );
}

test("an interpolated tag changes in its variable by default", async () => {
  const project = projectOf({ main: web('image: "app:${TAG:-1}"'), ".env": "TAG=2" });
  const assignedProject = withFile(project, ".env", "TAG=3");
  const propose = answering({ template: "app:3", assignments: { TAG: "3" }, assignedProject });
  const change = { service: "web", current: "app:2", value: "app:3" };
  const [variable, literal] = await setImage(propose, project, change);
  assert.deepEqual(changes(project, variable?.project), { ".env": "TAG=3" });
  assert.deepEqual(changes(project, literal?.project), { main: web('image: "app:3"') });
});

test("unpublishing a port removes it from every file, and keeps the other ports", () => {
  const main = web('ports: [80, "${PORT:-8080}:80/tcp", 80/udp, "80:8080"]');
  const override = web("image: app, ports: [{target: 80, published: 81}]");
  const project = projectOf({ main, override }, ["main", "override"]);
  const changed = changes(project, unpublishPort(project, "web", 80));
  const portsIn = (file: string) =>
    getIn(readYaml(changed[file] ?? ""), ["services", "web", "ports"]);
  assert.deepEqual(portsIn("main"), ["80/udp", "80:8080"]);
  assert.deepEqual(asList(portsIn("override")), []);
  assert.throws(() => unpublishPort(project, "web", 443), /does not name port 443/);
});

test("a variable changes in the file that decides its value", async () => {
  const [main, override] = [web("environment: [A=1, B=1]"), web("environment: {B: 2}")];
  const project = projectOf({ main, override }, ["main", "override"]);
  const set = async (name: string) => {
    const change = { service: "web", name, current: "", value: "p$w" };
    const [edit] = await setEnvironment(answering({ template: "p$$w" }), project, change);
    return changes(project, edit?.project);
  };
  assert.deepEqual(await set("A"), { main: web("environment: [A=p$$w, B=1]") });
  assert.deepEqual(await set("B"), { override: web("environment: {B: p$$w}") });
  assert.deepEqual(
    changes(project, await removeEnvironment(answering(), project, { service: "web", name: "B" })),
    {
      main: web("environment: [A=1]"),
      override: web("environment: {}"),
    },
  );
});

test("a variable of an included service changes in its last env file", async () => {
  const project = projectOf({
    main: "include: [./a/b]",
    "a/b": web("env_file: [first, last]"),
    "a/last": "A=1",
    "a/first": "A=0",
  });
  const propose = answering({ envFiles: [fileOf("a/last", "A=2"), fileOf("a/first", "A=2")] });
  const change = { service: "web", name: "A", current: "1", value: "2" };
  const [edit] = await setEnvironment(propose, project, change);
  assert.deepEqual(changes(project, edit?.project), { "a/last": "A=2" });
});

test("a variable leaves a shared env file only with consent", async () => {
  const services =
    "web: {env_file: env}, job: {env_file: env}, own: {env_file: env, environment: [A=1]}";
  const project = projectOf({ main: `services: {${services}}`, env: "A=0" });
  const propose = answering({ envFiles: [fileOf("env", "")] });
  const removal = { service: "web", name: "A" };
  await assert.rejects(removeEnvironment(propose, project, removal), { others: ["job"] });

  const edited = await removeEnvironment(propose, project, { ...removal, fromAll: true });
  assert.deepEqual(changes(project, edited), { env: "" });
});

test("a scale by hand is written only over a plain number", () => {
  const project = projectOf({ main: web("deploy: {replicas: 1}") });
  assert.deepEqual(changes(project, withReplicas(project, [["web", 3]])), {
    main: web("deploy: {replicas: 3}"),
  });
  for (const settings of ["image: a", "deploy: {replicas: $N}"]) {
    const other = projectOf({ main: web(settings) });
    assert.equal(withReplicas(other, [["web", 3]]), other);
  }
});

test("a removed variable does not fall back to an env file", async () => {
  const project = projectOf({ main: web("env_file: env, environment: [A=1, B=1]"), env: "A=0" });
  const propose: Propose = (request) => {
    assert.deepEqual(request.envFiles, [{ path: "env", raw: false }]);
    return answering({ envFiles: [fileOf("env", "")] })(request);
  };
  assert.deepEqual(
    changes(project, await removeEnvironment(propose, project, { service: "web", name: "A" })),
    {
      main: web("env_file: env, environment: [B=1]"),
      env: "",
    },
  );
});

test("a second domain gets every path with its own rules", async () => {
  const [root, admin] = [
    '"${HOST:-a}:80"',
    '{host: "${HOST:-a}", path: /admin, port: 80, basic_auth: users}',
  ];
  const project = projectOf({ main: web(`x-shoal-ingress: [${root}, ${admin}]`) });
  const host = await sourceHost(answering({ templateMatches: true }), project, "web", "a.org");
  await assert.rejects(sourceHost(answering(), project, "web", "a.org"), /does not name a.org/);
  const added = copyRoutes(project, "web", host, 2, { host: "b.org" });
  assert.deepEqual(changes(project, removeRoute(added, "web", host, "/")), {
    main: web(
      `x-shoal-ingress: [${admin}, "b.org:80", {host: b.org, path: /admin, port: 80, basic_auth: users}]`,
    ),
  });
  assert.throws(() => copyRoutes(project, "web", host, 3, { host: "b.org" }), /a route of/);
  assert.throws(() => addRoutes(added, "web", [{ host: "b.org", port: 81 }]), /already/);
});

test("a route's port changes in place, and its rules stay", async () => {
  const cases = [
    ["a.org:80", "/", "a.org:81"],
    ['"${HOST}/api:${PORT:-80}"', "/api", '"${HOST}/api:81"'],
    ["{host: a.org, port: 80, allow: [x]}", "/", "{host: a.org, port: 81, allow: [x]}"],
    ['["a.org:80", "a.org/api:80"]', "/api", '["a.org:80", "a.org/api:81"]'],
  ] as const;
  for (const [before, path, after] of cases) {
    const project = projectOf({ main: web(`x-shoal-ingress: ${before}`) });
    const host = await sourceHost(answering({ templateMatches: true }), project, "web", "a.org");
    const { main = "" } = changes(project, setRoutePort(project, "web", { host, path }, 81));
    assert.deepEqual(readYaml(main), readYaml(web(`x-shoal-ingress: ${after}`)));
  }
});

test("a variable that other settings refer to stays in its env file", async () => {
  const project = projectOf({
    main: web('env_file: .env, volumes: ["${DATA:-./data}:/d"]'),
    ".env": "DATA=/srv",
  });
  const propose = answering({ envFiles: [fileOf(".env", "")], referencedVariables: ["DATA"] });
  await assert.rejects(
    removeEnvironment(propose, project, { service: "web", name: "DATA" }),
    /refer to it/,
  );
});

test("a backup policy converts a bind mount to the long syntax", () => {
  const data = { mounts: [{ service: "web", target: "/data" }] };
  const project = projectOf({ main: web("volumes: [./data:/data:ro]") });
  const changed = setBackup(project, data, { schedule: "@daily" });
  assert.deepEqual(readBackup(changed, data), { schedule: "@daily" });
  assert.match(
    changes(project, changed).main ?? "",
    /source: .\/data, target: \/data, read_only: true/,
  );
});

test("a patch has repository paths, and no stored secrets", () => {
  const git = create(GitSourceSchema, { spec: { directory: "app" }, secretFiles: [".env"] });
  const from = projectOf({ main: "1\n2\n3\n4\n5\n6", ".env": "A=1" });
  const to = { ...projectOf({ main: "1\n2\n3\n4\nx\n6", ".env": "A=2" }), variables: { B: "3" } };
  const { patch, storedNames } = gitChange(git, from, to);
  const header = "diff --git a/app/main b/app/main\n--- a/app/main\n+++ b/app/main\n";
  assert.equal(
    patch,
    `${header}@@ -2,5 +2,5 @@\n 2\n 3\n 4\n-5\n+x\n 6\n\\ No newline at end of file\n`,
  );
  assert.deepEqual(storedNames, ["B", ".env"]);
});

test("a patch replaces the whole file if thousands of lines differ", () => {
  const lines = (line: string) => line.repeat(3000);
  const from = projectOf({ main: `same\n${lines("a\n")}end` });
  const to = projectOf({ main: `same\n${lines("b\n")}` });
  const header = "diff --git a/main b/main\n--- a/main\n+++ b/main\n@@ -1,3002 +1,3001 @@\n";
  const removed = `-same\n${lines("-a\n")}-end\n\\ No newline at end of file\n`;
  assert.equal(formatPatch(from, to), `${header}${removed}+same\n${lines("+b\n")}`);
});

test("an upload supplies the compose files of an empty project", async () => {
  const names = ["docker-compose.yml", "docker-compose.override.yml"];
  const files = [new File(["#!/bin/sh"], "run"), ...names.map((name) => new File([web("")], name))];
  const project = await withUploads(projectOf({ "compose.yaml": "" }), files);
  assert.deepEqual(project.composeFiles, names);
  assert.deepEqual(
    project.files.map(({ executable }) => executable),
    [true, false, false],
  );
  await assert.rejects(
    withUploads(project, [new File([new Uint8Array(4 << 20)], "big")]),
    /Upload only/,
  );
});

test("completion follows the schema at the cursor", () => {
  const labels = (text: string, after = "") =>
    suggest(`services:\n  web:\n    ${text}`, after).map(({ label }) => label);
  assert.ok(labels("image: a\n    ", "\n    init: true").includes("x-shoal-ingress"));
  assert.ok(!labels("image: a\n    ").includes("image"));
  assert.ok(labels("x-shoal-ingress:\n      - ").includes("basic_auth"));
  assert.ok(labels("deploy: {replicas: 1, ").includes("x-shoal-priority"));
  assert.deepEqual(labels("x-shoal-on-unhealthy: "), ["report", "restart"]);
  for (const text of ["environment:\n      ", "# ", "command: |\n      "])
    assert.deepEqual(labels(text), []);
});
