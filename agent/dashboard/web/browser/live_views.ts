// Keeps the main views open during seeded changes and faults. After each change, every view must
// come to show what a fresh load shows.

import assert from "node:assert/strict";
import { isDeepStrictEqual } from "node:util";
import type { Browser, Page } from "playwright-core";
import { BACKUP_DIR, changes, GUEST, picker, project } from "./changes.ts";
import { createToken, ctl, deploy, disableAcme, setting } from "./cluster.ts";
import { Dashboard, launchBrowser } from "./dashboard.ts";
import { startRelay } from "./relay.ts";
import { trackLoading, viewText } from "./view_text.ts";

const SEED = Number(process.env.SHOAL_SEED ?? 1);
const CHANGES = Number(process.env.SHOAL_CHANGES ?? 100);
const CONVERGENCE_TIMEOUT_MS = 45_000;
const POLL_INTERVAL_MS = 20;
/** Chromium draws each window in software. The size changes no text. */
const VIEWPORT = { width: 200, height: 100 };

const GUEST_PATHS = ["/stacks", "/stacks/shop", "/services/shop_web/settings"];
const ADMIN_PATHS = [
  ...["/", "/alerts", "/stacks", "/stacks/shop", "/stacks/shop/revisions", "/stacks/blog"],
  ...["/services", "/services/shop_web", "/nodes", "/ingress", "/volumes", "/backups"],
  ...["/networks", "/secrets", "/configs", "/tokens"],
];

/** Loads a page, and waits for its watch. */
async function load(page: Page, url: string) {
  await page.goto(url, { waitUntil: "commit" });
  const isLive = () => document.querySelector("header [data-tone]")?.textContent === "Live";
  await page.waitForFunction(isLive, undefined, { polling: POLL_INTERVAL_MS });
}

/** Turns off layout and painting, which no comparison of the DOM needs. Runs in the page. */
function skipRendering() {
  const sheet = new CSSStyleSheet();
  sheet.replaceSync("body { display: none !important }");
  document.adoptedStyleSheets = [sheet];
  // Effects wait for a frame, and a tab in the background gets only one per second.
  window.requestAnimationFrame = (callback) => window.setTimeout(callback, 0, performance.now());
  window.cancelAnimationFrame = (id) => window.clearTimeout(id);
}

/** Opens a tab for each of `paths`. Returns a function that compares them with a fresh load. */
async function openViews(browser: Browser, url: string, token: string, paths: string[]) {
  const fresh = await Dashboard.open(browser, url);
  await fresh.logIn(token);
  const context = fresh.page.context();
  await context.addInitScript(skipRendering);
  await fresh.page.setViewportSize(VIEWPORT);
  const loaded = trackLoading(fresh.page);
  const tabs = new Map<string, Dashboard>();
  for (const path of paths) {
    const tab = new Dashboard(await context.newPage());
    await tab.page.setViewportSize(VIEWPORT);
    await load(tab.page, url + path);
    tabs.set(path, tab);
  }

  return async () => {
    const deadline = Date.now() + CONVERGENCE_TIMEOUT_MS;
    const unconfirmed = new Map(tabs);
    // The cluster keeps changing, so a view has matched if both tabs have agreed once.
    while (unconfirmed.size > 0) {
      const isLastAttempt = Date.now() > deadline;
      await load(fresh.page, `${url}/account`);
      for (const [path, tab] of unconfirmed) {
        await fresh.page.evaluate((next) => history.pushState(null, "", next), path);
        const reloaded = await loaded();
        const open = await viewText(tab.page);
        assert.deepEqual([...tab.errors, ...fresh.errors], []);
        if (isLastAttempt) assert.deepEqual(open, reloaded, `${path} differs from a fresh load`);
        if (isDeepStrictEqual(open, reloaded)) unconfirmed.delete(path);
      }
    }
  };
}

await disableAcme();
for (const stack of ["shop", "blog"]) await deploy(stack, project(stack, "first"));
await ctl("backup", "policy", "set", "--schedule", "0 3 1 1 *", BACKUP_DIR);
const guestToken = await createToken(GUEST, "deployer", "--stack", "shop", "--stack", "blog");

const relay = await startRelay(new URL(setting("TEST_URL")));
const browser = await launchBrowser();
try {
  const comparisons = [
    await openViews(browser, relay.url, await createToken("admin", "admin"), ADMIN_PATHS),
    await openViews(browser, relay.url, guestToken, GUEST_PATHS),
  ];
  const pick = picker(SEED);
  const [first = assert.fail(), ...others] = Object.entries(changes(pick, relay));

  for (let made = 0, refused = 0; made < CHANGES; ) {
    const [name, change] = pick(first, ...others);
    try {
      await change();
      console.log(`seed ${SEED}, change ${++made}: ${name}`);
    } catch (error) {
      console.log(`refused: ${name}: ${error}`);
      assert.ok(++refused < CHANGES, "the cluster refuses most changes");
    }
    await Promise.all(comparisons.map((compare) => compare()));
  }
} finally {
  await browser.close();
}
