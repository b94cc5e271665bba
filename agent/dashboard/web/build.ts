// Generates the API client and bundles the dashboard. Usage: node build.ts OUTPUT_DIR
//
// The output depends only on the sources, the lock file and the protobuf descriptors.

import { execFileSync } from "node:child_process";
import { globSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename, join, relative, resolve } from "node:path";
import { gzipSync } from "node:zlib";
import { build, type Metafile, type Plugin } from "esbuild";

const PROTO_DIR = "../../../proto/proto";
const APACHE_LICENSE = "../../../LICENSE";
const GENERATED_DIR = "src/generated";
const MAX_FIRST_LOAD_BYTES = 250_000;

function generateClient() {
  // Without source info, editing a comment in a .proto file cannot change the bundle.
  const image = execFileSync("buf", ["build", PROTO_DIR, "--exclude-source-info", "-o", "-"]);
  const template = {
    version: "v2",
    clean: true,
    plugins: [{ local: "protoc-gen-es", out: GENERATED_DIR, opt: "target=ts" }],
  };
  execFileSync("buf", ["generate", "-", "--template", JSON.stringify(template)], { input: image });
  const modules = globSync("shoal/v1/*.ts", { cwd: GENERATED_DIR }).sort();
  writeFileSync(
    join(GENERATED_DIR, "index.ts"),
    modules.map((path) => `export * from "./${path}";\n`).join(""),
  );
}

/**
 * Keeps the code of the first load in one file. esbuild creates a file for each set of entry points
 * that share code, so this makes every module that loads on demand import the whole shell.
 */
const singleShellChunk: Plugin = {
  name: "single-shell-chunk",
  setup({ onResolve, onLoad }) {
    const namespace = "on-demand";
    onResolve({ filter: /^(@\/|\.)/ }, ({ kind, path, resolveDir }) => {
      if (kind !== "dynamic-import") return undefined;
      const source = path.startsWith("@/") ? join("src", path.slice(2)) : join(resolveDir, path);
      return { namespace, path: relative("src", source) };
    });
    onLoad({ filter: /./, namespace }, ({ path }) => ({
      contents: `import "./shell/App"; export * from "./${path}";`,
      resolveDir: resolve("src"),
    }));
  },
};

/** Returns the output file of an entry point. */
function outputOf({ outputs }: Metafile, source: string): string {
  const output = Object.keys(outputs).find((path) => outputs[path]?.entryPoint === source);
  if (!output) throw new Error(`no output for ${source}`);
  return output;
}

/** Returns an output file and all files that the browser loads with it. */
function withStaticImports(metafile: Metafile, output: string): string[] {
  const imports = (metafile.outputs[output]?.imports ?? []).filter(
    ({ kind, path }) => kind !== "dynamic-import" && path in metafile.outputs,
  );
  return [output, ...imports.flatMap(({ path }) => withStaticImports(metafile, path))];
}

/** Returns the license texts of the npm packages that are part of the bundle. */
function licenseNotices({ inputs }: Metafile): string {
  const directories = Object.keys(inputs).flatMap(
    (path) => path.match(/^.*node_modules\/(?:@[^/]+\/)?[^/]+/) ?? [],
  );
  const notices = [...new Set(directories)].sort().map((directory) => {
    const { name, version, license } = JSON.parse(
      readFileSync(join(directory, "package.json"), "utf8"),
    );
    const file = readdirSync(directory)
      .sort()
      .find((entry) => /^licen[cs]e/i.test(entry));
    // `licenses` has the notices of the packages that ship none.
    const path = file ? join(directory, file) : `licenses/${name.replace(/^@|\/.*/g, "")}.txt`;
    return `${name} ${version}: ${license}\n\n${readFileSync(path, "utf8").trim()}\n`;
  });
  return [
    "The Shoal dashboard includes the following software.\n",
    ...notices,
    readFileSync(APACHE_LICENSE, "utf8"),
  ].join(`\n${"-".repeat(80)}\n\n`);
}

if (!process.argv[2]) throw new Error("usage: node build.ts OUTPUT_DIR");
const outdir = resolve(process.argv[2]);
process.chdir(import.meta.dirname);
generateClient();

const entryPoints = ["src/main.tsx", "src/styles.css", "src/logo.svg"];
const { metafile } = await build({
  absWorkingDir: import.meta.dirname,
  entryPoints,
  outdir,
  publicPath: "/assets",
  entryNames: "[name]-[hash]",
  loader: { ".woff2": "file", ".svg": "copy" },
  format: "esm",
  target: ["chrome123", "firefox128", "safari17.5"],
  bundle: true,
  // File names are hashes of the input paths too, so a linked `node_modules` must not change them.
  preserveSymlinks: true,
  splitting: true,
  plugins: [singleShellChunk],
  minify: true,
  legalComments: "none",
  metafile: true,
});

let page = readFileSync("src/index.html", "utf8");
for (const source of entryPoints) {
  page = page.replace(source, `/assets/${basename(outputOf(metafile, source))}`);
}
const [, ...chunks] = new Set(withStaticImports(metafile, outputOf(metafile, "src/main.tsx")));
const preloads = chunks.map(
  (path) => `  <link rel="modulepreload" href="/assets/${basename(path)}">\n  `,
);
page = page.replace("</head>", `${preloads.join("")}</head>`);
writeFileSync(join(outdir, "index.html"), page);
writeFileSync(join(outdir, "licenses.txt"), licenseNotices(metafile));

const firstLoad = new Set(
  entryPoints.flatMap((source) => withStaticImports(metafile, outputOf(metafile, source))),
);
const bytes = [...firstLoad].reduce((sum, path) => sum + gzipSync(readFileSync(path)).length, 0);
console.log(`first load: ${Math.round(bytes / 1000)} kB compressed`);
if (bytes > MAX_FIRST_LOAD_BYTES)
  throw new Error(`the first load exceeds ${MAX_FIRST_LOAD_BYTES} bytes; load more code on demand`);
