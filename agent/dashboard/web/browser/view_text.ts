// Reads what a view says, for comparisons between tabs.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import type { Page, Request } from "playwright-core";

/** Calls for samples from the nodes. No two tabs get the same answer, so their cards are ignored. */
export const SAMPLE_CALLS = /\/shoal\.v1\.Stats\//;
const SAMPLE_CARDS = '[aria-label="Capacity"], [aria-label="Resource usage"]';
const LOAD_TIMEOUT_MS = 60_000;
const POLL_INTERVAL_MS = 5;

/** Returns the texts of the view, with the color of each badge, and times in absolute form. */
export function viewText(page: Page): Promise<string[]> {
  return page.evaluate((ignored) => {
    const texts = (node: Node): string[] => {
      if (!(node instanceof Element)) return [node.textContent?.trim() ?? ""];
      if (node.matches(ignored)) return [];
      if (node.matches(".skeleton")) return ["(loading)"];
      // Logs arrive over a WebSocket, which is not among the page's requests.
      const awaitsLogs = node.matches(".log-excerpt") && node.textContent?.startsWith("Loading");
      if (awaitsLogs) return ["(loading)"];
      if (node instanceof HTMLTimeElement) return [node.dateTime];
      const tone = node.getAttribute("data-tone");
      return [tone ? `(${tone})` : "", ...[...node.childNodes].flatMap(texts)];
    };
    const main = document.querySelector("main");
    return main ? texts(main).filter(Boolean) : ["(loading)"];
  }, SAMPLE_CARDS);
}

/**
 * Returns a function that waits until the view has loaded, and returns its text. It does not wait
 * for samples, or for the calls that `isIgnored` selects.
 */
export function trackLoading(page: Page, isIgnored?: (request: Request) => boolean) {
  const pending = new Set<Request>();
  page.on("request", (request) => {
    if (!SAMPLE_CALLS.test(request.url()) && !isIgnored?.(request)) pending.add(request);
  });
  page.on("requestfinished", (request) => pending.delete(request));
  page.on("requestfailed", (request) => pending.delete(request));
  page.on("domcontentloaded", () => pending.clear());

  // An effect starts its call after the frame that has rendered its component.
  const nextFrame = () => new Promise((done) => requestAnimationFrame(() => setTimeout(done, 10)));
  return async () => {
    const deadline = Date.now() + LOAD_TIMEOUT_MS;
    while (true) {
      const calls = [...pending].map((request) => request.url());
      assert.ok(Date.now() < deadline, `${page.url()} is still loading: ${calls}`);
      if (pending.size > 0) {
        await sleep(POLL_INTERVAL_MS);
        continue;
      }

      await page.evaluate(nextFrame);
      const text = await viewText(page);
      if (pending.size === 0 && !text.includes("(loading)")) return text;
    }
  };
}
