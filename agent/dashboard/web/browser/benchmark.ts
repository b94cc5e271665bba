// Measures the dashboard. Usage: benchmark.ts logs LINES, overview TASKS, or views.

import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import type { Request } from "playwright-core";
import { createToken, ctl, deploy } from "./cluster.ts";
import { Dashboard, launchBrowser } from "./dashboard.ts";
import { SAMPLE_CALLS, trackLoading } from "./view_text.ts";

const RUNS = 5;
const SERVICES_PER_STACK = 10;
const REPLICAS = 20;
const SETUP_TIMEOUT_MS = 300_000;
const VIEW_SERVICES = 200;
const VIEW_REPLICAS = 5;
/** Longer than the intervals at which the open views poll samples. */
const IDLE_MS = 60_000;
/** The protobuf tag of `ListVolumesRequest.node_timeout`. */
const NODE_TIMEOUT_TAG = (3 << 3) | 2;
const VIEWS = [
  ...["/", "/alerts", "/events", "/stacks", "/stacks/s0", "/stacks/s0/revisions", "/deploy/s0"],
  ...["/services", "/services/s0_web0", "/services/s0_web0/settings", "/nodes", "/nodes/node-0"],
  ...["/ingress", "/networks", "/volumes", "/backups", "/secrets", "/configs", "/registries"],
  ...["/team", "/tokens"],
];

function report(name: string, value: number, target = "") {
  console.log(`dashboard: ${name.padEnd(52)} ${value.toFixed(2).padStart(8)}  ${target}`);
  // The format of tests/src/bench_results.rs.
  const [, what, unit] = name.match(/(.*), (.*)/) ?? [];
  const figure = { section: "", name: what, unit, better: "lower", shoal: [value], peers: {} };
  const results = process.env.SHOAL_BENCH_RESULTS;
  if (results) appendFileSync(results, `${JSON.stringify(figure)}\n`);
}

async function medianSeconds(work: (run: number) => Promise<unknown>): Promise<number> {
  const times = [];
  for (let run = 1; run <= RUNS; run++) {
    const start = performance.now();
    await work(run);
    times.push((performance.now() - start) / 1000);
  }
  return times.sort((a, b) => a - b)[Math.floor(RUNS / 2)] ?? Number.NaN;
}

/** Waits for text in an element. Unlike a locator, it checks on every frame. */
function rendered({ page }: Dashboard, selector: string, text: string) {
  return page.waitForFunction(
    (wanted) => document.querySelector(wanted.selector)?.textContent.includes(wanted.text),
    { selector, text },
    { timeout: SETUP_TIMEOUT_MS },
  );
}

async function measureLogs(ui: Dashboard, lines: number) {
  const script = `until [ -e /go ]; do sleep 0.1; done; seq ${lines} | sed 's,^,GET /api/orders?page=1 status=200 duration=12ms request=,'; exec sleep 3600`;
  const writer = {
    image: "busybox",
    init: true,
    command: ["sh", "-c", script],
    logging: { options: { "max-size": "1g" } },
  };
  await deploy("logs", JSON.stringify({ services: { writer } }));
  await ui.visit("/services/logs_writer/logs?range=all");

  const devtools = await ui.page.context().newCDPSession(ui.page);
  const heap = async () => {
    await devtools.send("HeapProfiler.collectGarbage");
    const { usedSize, backingStorageSize } = await devtools.send("Runtime.getHeapUsage");
    return (usedSize + backingStorageSize) / 1e6;
  };
  const samples = [await heap()];
  report("live heap before following logs, MB", Math.max(...samples));

  const start = performance.now();
  await ctl("exec", "logs_writer.1", "touch", "/go");
  const finished = rendered(ui, ".footnote", `${lines.toLocaleString("en")} lines`);
  while (!(await Promise.race([finished, sleep(1000)]))) samples.push(await heap());
  report(`following ${lines} log lines, s`, (performance.now() - start) / 1000);
  report("peak live heap while following, MB", Math.max(...samples, await heap()), "bounded");
  await ctl("stack", "rm", "logs");
}

function showsRunning(ui: Dashboard, tasks: number) {
  return rendered(ui, ".tiles", `Tasks${tasks.toLocaleString("en")}All healthy`);
}

async function deployTasks(ui: Dashboard, tasks: number, replicas: number) {
  const service = {
    image: "busybox",
    deploy: { replicas, placement: { constraints: ["node.role==worker"] } },
  };
  const services = Object.fromEntries(
    Array.from({ length: SERVICES_PER_STACK }, (_, index) => [`web${index}`, service]),
  );
  for (let stack = 0; stack < tasks / replicas / SERVICES_PER_STACK; stack++) {
    await deploy(`s${stack}`, JSON.stringify({ services }), "--detach", "--resolve-image", "never");
  }
  await showsRunning(ui, tasks);
}

/**
 * Returns whether a call adds the sizes or the late nodes to a list of volumes that is already shown.
 * No simulated worker ever responds.
 */
function awaitsEveryNode(request: Request): boolean {
  const isVolumeList = request.url().endsWith("/ListVolumes");
  return isVolumeList && !request.postDataBuffer()?.includes(NODE_TIMEOUT_TAG);
}

/** Loads each view from its URL, and then counts the calls of all views while nothing changes. */
async function measureViews(ui: Dashboard) {
  await deployTasks(ui, VIEW_SERVICES * VIEW_REPLICAS, VIEW_REPLICAS);
  const { origin } = new URL(ui.page.url());
  const loaded = trackLoading(ui.page, awaitsEveryNode);
  const times = new Map<string, number>();
  for (const path of VIEWS) {
    const seconds = await medianSeconds(async () => {
      await ui.page.goto(origin + path, { waitUntil: "commit" });
      await rendered(ui, "main h1", "");
      await loaded();
    });
    console.log(`dashboard: ${path} loads in ${seconds.toFixed(2)} s`);
    times.set(path, seconds);
  }
  report("slowest view with 200 services and 1,000 tasks, s", Math.max(...times.values()), "<= 1");

  // The simulated workers answer no probes. The cluster is idle only once it has raised that alert.
  await ui.visit("/alerts");
  await rendered(ui, "main", "cannot exchange container traffic");

  const context = ui.page.context();
  for (const path of VIEWS) {
    const tab = new Dashboard(await context.newPage());
    await tab.page.goto(origin + path);
    await tab.sees(/^Live$/);
  }
  await sleep(IDLE_MS / 4);
  const calls: string[] = [];
  context.on("request", (request) => calls.push(new URL(request.url()).pathname));
  for (const page of context.pages()) page.on("websocket", (socket) => calls.push(socket.url()));
  await sleep(IDLE_MS);

  const others = calls.filter((call) => !SAMPLE_CALLS.test(call));
  for (const call of new Set(others)) console.log(`dashboard: an idle view calls ${call}`);
  const idle = `${VIEWS.length} idle views in a minute`;
  report(`${idle}: usage samples, calls`, calls.length - others.length);
  report(`${idle}: anything else, calls`, others.length, "0");
}

async function measureOverview(ui: Dashboard, tasks: number) {
  await deployTasks(ui, tasks, REPLICAS);
  const running = (count: number) => showsRunning(ui, count);

  const devtools = await ui.page.context().newCDPSession(ui.page);
  await devtools.send("Network.enable");
  await devtools.send("Network.setCacheDisabled", { cacheDisabled: true });
  const load = await medianSeconds(async () => {
    await ui.page.reload({ waitUntil: "commit" });
    await running(tasks);
  });
  const bytes = await ui.page.evaluate(() =>
    performance
      .getEntries()
      .filter((entry) => entry instanceof PerformanceResourceTiming)
      .filter(({ name }) => !name.includes("/api/"))
      .reduce((sum, { transferSize }) => sum + transferSize, 0),
  );
  const change = await medianSeconds(async (run) => {
    await ctl("service", "scale", "--detach", `s0_web0=${REPLICAS + run}`);
    await running(tasks + run);
  });
  report("first load, kB", bytes / 1000, "<= 250");
  report(`overview with ${tasks} tasks, empty cache, s`, load, "<= 1");
  report("ctl service scale -> new task shown as running, s", change, "<= 1");
}

const [part, size] = process.argv.slice(2);
const browser = await launchBrowser();
try {
  const ui = await Dashboard.open(browser);
  await ui.logIn(await createToken(`bench-${part}`, "admin"));
  if (part === "views") await measureViews(ui);
  else await (part === "logs" ? measureLogs : measureOverview)(ui, Number(size));
} finally {
  await browser.close();
}
