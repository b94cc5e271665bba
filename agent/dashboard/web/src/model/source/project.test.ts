// biome-ignore-all lint/suspicious/noTemplateCurlyInString: these are compose variables

import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { type ComposeProject, ComposeProjectSchema, GitSourceSchema } from "@/generated";
import { readBackup, setBackup } from "./backup";
import { suggest } from "./completion";
import { changedFiles, fileText, withFile } from "./files";
import { gitChange } from "./git";
import { formatPatch } from "./patch";
import { addRoutes, copyRoutes, removeRoute, setRoutePort, unpublishPort } from "./routes";
import { removeEnvironment, setEnvironment, setImage } from "./service";
import { rewriteTemplate, solveTemplate } from "./template";
import { withUploads } from "./upload";
import { editEnvFile } from "./variables";
import { asList, getIn, readYaml } from "./yamlValue";

const web = (settings: string) => `services: {web: {${settings}}}`;

function projectOf(files: Record<string, string>, composeFiles: string[] = []) {
  const empty = create(ComposeProjectSchema, { composeFiles });
  return Object.entries(files).reduce((project, file) => withFile(project, ...file), empty);
}

function changes(from: ComposeProject, to = from) {
  return Object.fromEntries(
    changedFiles(from, to).map(({ path, after }) => [path, fileText(after)]),
  );
}

test("an interpolated tag changes where its variable is set", () => {
  const project = projectOf({ main: web('image: "app:${TAG:-1}"'), ".env": "TAG=2 # pinned\n" });
  const [variable, literal] = setImage(project, "web", "app:2", "app:3");
  assert.deepEqual(changes(project, variable?.project), { ".env": "TAG=3 # pinned\n" });
  assert.deepEqual(changes(project, literal?.project), { main: web('image: "app:3"') });
  const [saved] = setImage({ ...project, variables: { TAG: "5" } }, "web", "app:5", "app:3");
  assert.deepEqual(saved?.project.variables, { TAG: "3" });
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

test("only an unambiguous change is assigned to a variable", () => {
  assert.deepEqual(solveTemplate("$HOST/$NAME:$TAG", "a/b/c:1", "a/b/c:2"), [["TAG", "2"]]);
  assert.deepEqual(solveTemplate("$A$B", "12", "13"), []);
  assert.deepEqual(solveTemplate("${A:-x}", "1", ""), []);
  assert.deepEqual(solveTemplate("$$A", "$A", "$B"), []);
});

test("a variable changes in the file that decides its value", () => {
  const [main, override] = [web("environment: [A=1, B=1]"), web("environment: {B: 2}")];
  const project = projectOf({ main, override }, ["main", "override"]);
  const set = (name: string) =>
    changes(project, setEnvironment(project, "web", name, "", "p$w")[0]?.project);
  assert.deepEqual(set("A"), { main: web("environment: [A=p$$w, B=1]") });
  assert.deepEqual(set("B"), { override: web("environment: {B: p$$w}") });
  assert.deepEqual(changes(project, removeEnvironment(project, "web", "B")), {
    main: web("environment: [A=1]"),
    override: web("environment: {}"),
  });
});

test("a variable of an included service changes in its env file", () => {
  const project = projectOf({
    main: "include: [./a/b]",
    "a/b": web("env_file: env"),
    "a/env": "A=1",
  });
  const [edit] = setEnvironment(project, "web", "A", "1", "p$w");
  assert.deepEqual(changes(project, edit?.project), { "a/env": "A='p$w'" });
});

test("an env file keeps its other assignments", () => {
  const other = '# A=0\r\nB="x\nA=1\n"\r\n';
  assert.equal(editEnvFile(`${other}export A=2\r\n`, "A", "'$\n"), `${other}export A="'$$\\n"\r\n`);
  assert.equal(editEnvFile(`A='2\n3'\n${other}`, "A"), other);
});

test("a second domain gets every path with its own rules", () => {
  const [root, admin] = [
    '"${HOST:-a}:80"',
    '{host: "${HOST:-a}", path: /admin, port: 80, basic_auth: users}',
  ];
  const project = projectOf({ main: web(`x-shoal-ingress: [${root}, ${admin}]`) });
  const added = copyRoutes(project, "web", "a.org", 2, { host: "b.org" });
  assert.deepEqual(changes(project, removeRoute(added, "web", "a.org", "/")), {
    main: web(
      `x-shoal-ingress: [${admin}, "b.org:80", {host: b.org, path: /admin, port: 80, basic_auth: users}]`,
    ),
  });
  assert.throws(() => copyRoutes(project, "web", "a.org", 3, { host: "b.org" }), /a route of/);
  assert.throws(() => addRoutes(added, "web", [{ host: "b.org", port: 81 }]), /already/);
});

test("a route's port changes in place, and its rules stay", () => {
  const cases = [
    ["a.org:80", "/", "a.org:81"],
    ['"${HOST}/api:${PORT:-80}"', "/api", '"${HOST}/api:81"'],
    ["{host: a.org, port: 80, allow: [x]}", "/", "{host: a.org, port: 81, allow: [x]}"],
    ['["a.org:80", "a.org/api:80"]', "/api", '["a.org:80", "a.org/api:81"]'],
  ] as const;
  for (const [before, path, after] of cases) {
    const project = projectOf({ main: web(`x-shoal-ingress: ${before}`) });
    const { main = "" } = changes(
      project,
      setRoutePort(project, "web", { host: "a.org", path }, 81),
    );
    assert.deepEqual(readYaml(main), readYaml(web(`x-shoal-ingress: ${after}`)));
  }
});

test("an edit keeps the references that it does not change", () => {
  assert.equal(
    rewriteTemplate("pg://u:$PW@db", "pg://u:s@db", "my://v:s@db?ssl"),
    "my://v:${PW}@db?ssl",
  );
  assert.equal(rewriteTemplate("$U:$PW@db", "u:s:t@db", "u:s:t@db2"), "${U}:${PW}@db2");
  assert.equal(rewriteTemplate("a:$TAG", "a:1", "b:1"), "b:${TAG}");
  assert.equal(rewriteTemplate("a:$TAG", "a:1", "b:10"), "b:10");
  for (const main of [web("env_file: .env"), web("environment: [URL]")]) {
    const project = projectOf({ main, ".env": "PW=s\nURL=u:$PW@db" });
    const [edit] = setEnvironment(project, "web", "URL", "u:s@db", "u:s@db/x");
    assert.deepEqual(changes(project, edit?.project), { ".env": 'PW=s\nURL="u:${PW}@db/x"' });
  }
});

test("a variable that other settings refer to stays in its env file", () => {
  const project = projectOf({
    main: web('env_file: .env, volumes: ["${DATA:-./data}:/d"]'),
    ".env": "DATA=/srv",
  });
  assert.throws(() => removeEnvironment(project, "web", "DATA"), /refer to it/);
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
