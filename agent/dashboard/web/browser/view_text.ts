// Reads what a view says, for comparisons between tabs.

import assert from "node:assert/strict";
import type { Page, Request } from "playwright-core";

/** Calls for samples from the nodes. No two tabs get the same answer, so their cards are ignored. */
export const SAMPLE_CALLS = /\/shoal\.v1\.Stats\//;
const SAMPLE_CARDS = '[aria-label="Capacity"], [aria-label="Resource usage"]';
const LOAD_TIMEOUT_MS = 60_000;

/** Returns the texts of the view, with the color of each badge, and times in absolute form. */
export function viewText(page: Page): Promise<string[]> {
  return page.locator("main").evaluate((main, ignored) => {
    const texts = (node: Node): string[] => {
      if (!(node instanceof Element)) return [node.textContent?.trim() ?? ""];
      if (node.matches(ignored)) return [];
      if (node.matches(".skeleton")) return ["(loading)"];
      if (node instanceof HTMLTimeElement) return [node.dateTime];
      const tone = node.getAttribute("data-tone");
      return [tone ? `(${tone})` : "", ...[...node.childNodes].flatMap(texts)];
    };
    return texts(main).filter(Boolean);
  }, SAMPLE_CARDS);
}

/** Returns a function that waits until the view has loaded everything except samples. */
export function trackLoading(page: Page): () => Promise<void> {
  const pending = new Set<Request>();
  page.on("request", (request) => SAMPLE_CALLS.test(request.url()) || pending.add(request));
  page.on("requestfinished", (request) => pending.delete(request));
  page.on("requestfailed", (request) => pending.delete(request));
  page.on("domcontentloaded", () => pending.clear());

  // An effect starts its call after the frame that has rendered its component.
  const nextFrame = () => new Promise((done) => requestAnimationFrame(() => setTimeout(done, 10)));
  return async () => {
    const deadline = Date.now() + LOAD_TIMEOUT_MS;
    do {
      const calls = [...pending].map((request) => request.url());
      assert.ok(Date.now() < deadline, `${page.url()} is still loading: ${calls}`);
      await page.evaluate(nextFrame);
    } while (pending.size > 0 || (await viewText(page)).includes("(loading)"));
  };
}
