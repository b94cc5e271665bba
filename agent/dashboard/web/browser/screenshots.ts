// Saves every view in both themes and at phone width, and checks each with axe.
// Usage: screenshots.ts OUTPUT_DIR

import assert from "node:assert/strict";
import { createToken } from "./cluster.ts";
import { Dashboard, launchBrowser } from "./dashboard.ts";
import { deployShowcase, shop } from "./showcase.ts";

const VARIANTS = [
  { name: "phone", colorScheme: "light", width: 390, height: 800 },
  { name: "dark", colorScheme: "dark", width: 1360, height: 800 },
  { name: "light", colorScheme: "light", width: 1360, height: 800 },
] as const;

const PATHS = [
  "alerts",
  "events",
  "stacks",
  "stacks/shop/source",
  "stacks/shop/revisions",
  "services",
  "services/billing_mailer",
  "services/shop_api/settings",
  "services/shop_web/logs",
  "ingress",
  "networks",
  "networks/shop_default",
  "images",
  "secrets",
  "configs",
  "tokens",
  "nodes",
  "nodes/w1",
  "stacks/shop",
  "services/shop_web",
  "volumes",
];

async function capture(ui: Dashboard, view: string) {
  for (const { name, colorScheme, ...size } of VARIANTS) {
    await ui.page.setViewportSize(size);
    await ui.page.emulateMedia({ colorScheme });
    await ui.audit().catch((error) => ui.errors.push(error.message));
    const width = await ui.page.evaluate(() => document.documentElement.scrollWidth);
    if (width > size.width) ui.errors.push(`${view}-${name} is wider than the screen`);
    await ui.page.screenshot({
      path: `${process.argv[2]}/${view}-${name}.png`,
      fullPage: !(await ui.dialog.isVisible()),
    });
  }
}

async function captureInteractions(ui: Dashboard) {
  await ui.visit("/volumes");
  await ui.link("shop_data").click();
  await capture(ui, "volume");
  await ui.button("Move").click();
  await capture(ui, "move");

  await ui.visit("/services/shop_web");
  await ui.link("shop_web.1").click();
  await capture(ui, "task");
  await ui.link("Terminal").click();
  await ui.button("Connect").click();
  await ui.sees("/ #");
  await ui.page.keyboard.type("ls -l; ps\n");
  await capture(ui, "terminal");

  await ui.visit("/deploy/shop");
  await ui.edit(shop("2.5").replace("ports:", "prots:"));
  await ui.page.keyboard.press("Control+Home");
  await ui.sees("prots", ui.card("Problems"));
  await capture(ui, "editor");
  await ui.edit(shop("2.4").replace("replicas: 6", "replicas: 8"));
  await ui.button("Review plan").click();
  await ui.dialog.waitFor();
  await capture(ui, "plan");

  await ui.visit("/");
  await capture(ui, "overview");
  await ui.page.keyboard.press("/");
  await ui.dialog.getByRole("combobox").fill("shop");
  await capture(ui, "search");
}

async function captureReadme(ui: Dashboard) {
  await ui.page.setViewportSize({ width: 1500, height: 1160 });
  await ui.visit("/stacks/shop");
  await ui.sees(/ ms$/, ui.card("Routes"));
  await ui.page.locator("canvas").first().waitFor();
  await ui.page.screenshot({ path: `${process.argv[2]}/readme.png` });
}

const browser = await launchBrowser();
try {
  const ui = await Dashboard.open(browser);
  await capture(ui, "login");
  await ui.logIn(await createToken("alice", "admin"));
  await capture(ui, "empty");
  await deployShowcase();
  for (const path of PATHS) {
    await ui.visit(`/${path}`);
    await capture(ui, path.replaceAll("/", "-"));
  }
  await captureInteractions(ui);
  await captureReadme(ui);
  assert.deepEqual(ui.errors, []);
} finally {
  await browser.close();
}
