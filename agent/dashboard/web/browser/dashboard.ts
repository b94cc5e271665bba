import assert from "node:assert/strict";
import { AxeBuilder } from "@axe-core/playwright";
import { type Browser, chromium, type Page } from "playwright-core";
import { setting } from "./cluster.ts";

export const SCREENSHOT_DIR =
  process.env.SHOAL_SCREENSHOTS ?? `${import.meta.dirname}/../../../../target/screenshots`;
const TIMEOUT_MS = Number(process.env.TEST_TIMEOUT_MS ?? 60_000);
const AUDIT_ATTEMPTS = 3;
const VARIANTS = [
  { name: "phone", colorScheme: "light", width: 390, height: 800 },
  { name: "phone-dark", colorScheme: "dark", width: 390, height: 800 },
  { name: "dark", colorScheme: "dark", width: 1280, height: 800 },
  { name: "light", colorScheme: "light", width: 1280, height: 800 },
] as const;

/** Test steps by name. Each builds on the state that the previous steps have left. */
export type Steps = Record<string, (ui: Dashboard) => Promise<unknown>>;

export function launchBrowser(...args: string[]): Promise<Browser> {
  return chromium.launch({
    executablePath: setting("TEST_CHROMIUM"),
    args: ["--ignore-certificate-errors", "--font-render-hinting=none", ...args],
  });
}

/** A browser tab with its own cookies. Elements are selected by role and label, as a user would. */
export class Dashboard {
  readonly page: Page;
  /** Uncaught exceptions and violations of the content security policy. */
  readonly errors: string[] = [];

  static async open(browser: Browser, url = setting("TEST_URL")): Promise<Dashboard> {
    const context = await browser.newContext({
      viewport: { width: 1360, height: 850 },
      reducedMotion: "reduce",
    });
    context.setDefaultTimeout(TIMEOUT_MS);
    const dashboard = new Dashboard(await context.newPage());
    await dashboard.page.goto(url);
    return dashboard;
  }

  constructor(page: Page) {
    this.page = page;
    page.on("pageerror", (error) => this.errors.push(error.stack ?? error.message));
    page.on("console", (message) => {
      if (message.text().includes("Content Security Policy")) this.errors.push(message.text());
    });
  }

  get dialog() {
    return this.page.getByRole("dialog");
  }

  card(name: string | RegExp) {
    return this.page.getByRole("region", { name, exact: true });
  }

  row(text: string) {
    return this.page.getByRole("row").filter({ hasText: text });
  }

  button(name: string) {
    return this.page.getByRole("button", { name, exact: true });
  }

  link(name: string) {
    return this.page.getByRole("link", { name, exact: true });
  }

  field(label: string) {
    return this.page.getByLabel(label, { exact: true });
  }

  /** Waits until `text` is visible. */
  async sees(text: string | RegExp, scope = this.page.locator("body")) {
    await scope.getByText(text).filter({ visible: true }).first().waitFor();
  }

  async logIn(token: string) {
    await this.field("API token").fill(token);
    await this.button("Log in").click();
    await this.sees(/^Live$/);
  }

  /** Navigates within the application, and waits until the view has loaded. */
  async visit(path: string) {
    await this.page.evaluate((url) => history.pushState(null, "", url), path);
    await this.loaded();
  }

  async loaded() {
    await this.page.locator(".skeleton").first().waitFor({ state: "detached" });
  }

  /** Submits the open dialog, and waits until it has closed. */
  async confirm(name: string) {
    const submit = this.dialog.getByRole("button", { name, exact: true });
    await submit.click();
    await submit.waitFor({ state: "detached" });
  }

  /** Replaces the text in the compose editor. */
  async edit(text: string, file = "compose.yaml") {
    await this.page.getByRole("textbox", { name: file }).press("Control+a");
    await this.page.keyboard.insertText(text);
  }

  /** Runs steps in order, and prints the page's content if one fails. */
  async run(steps: Steps) {
    try {
      for (const [name, step] of Object.entries(steps)) {
        console.time(name);
        await step(this);
        assert.deepEqual(this.errors, []);
        console.timeEnd(name);
      }
    } catch (error) {
      console.error(this.page.url(), this.errors, await this.page.locator("body").ariaSnapshot());
      throw error;
    }
  }

  /**
   * Checks that the view fits and is accessible in both themes and at phone width, and records
   * problems in `errors`. Saves a screenshot of each variant.
   */
  async capture(view: string) {
    for (const { name, colorScheme, ...size } of VARIANTS) {
      await this.page.setViewportSize(size);
      await this.page.emulateMedia({ colorScheme });
      await this.audit().catch((error) => this.errors.push(error.message));
      const overflows = await this.page
        .locator("html, dialog, .card:has(> table)")
        .evaluateAll((boxes) => boxes.some((box) => box.scrollWidth > box.clientWidth));
      if (overflows) this.errors.push(`${view}-${name} scrolls horizontally`);
      const fullPage = !(await this.dialog.isVisible());
      await this.page.screenshot({ path: `${SCREENSHOT_DIR}/${view}-${name}.png`, fullPage });
    }
  }

  /** Fails if axe finds a serious or critical accessibility violation. */
  async audit() {
    let violations: string[] = [];
    // A live update during the analysis can cause a false report.
    for (let attempt = 0; attempt < AUDIT_ATTEMPTS; attempt++) {
      await this.loaded();
      violations = await seriousViolations(this.page);
      if (violations.length === 0) return;
    }
    assert.fail([this.page.url(), ...violations].join("\n"));
  }
}

async function seriousViolations(page: Page): Promise<string[]> {
  const { violations } = await new AxeBuilder({ page })
    .setLegacyMode()
    .options({ resultTypes: ["violations"], preload: false })
    .analyze();
  return violations
    .filter(({ impact }) => impact === "serious" || impact === "critical")
    .flatMap(({ id, nodes }) =>
      nodes.map(({ html, failureSummary }) => `${id}: ${html} ${failureSummary}`),
    );
}
