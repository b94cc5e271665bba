// Performs the routine tasks of one area as an admin, on a cluster without stacks.
// Usage: control_panel.ts AREA [STEP_PATTERN], where steps/AREA.ts exports `steps`.

import { createToken, disableAcme } from "./cluster.ts";
import { Dashboard, launchBrowser, type Steps } from "./dashboard.ts";

const [area, pattern = ""] = process.argv.slice(2);
const { steps }: { steps: Steps } = await import(`./steps/${area}.ts`);

await disableAcme();
const browser = await launchBrowser();
try {
  const ui = await Dashboard.open(browser);
  await ui.logIn(process.env.TEST_TOKEN ?? (await createToken("admin", "admin")));
  await ui.run(Object.fromEntries(Object.entries(steps).filter(([name]) => name.match(pattern))));
} finally {
  await browser.close();
}
