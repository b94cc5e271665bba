// Publishes the dashboard on a domain, and uses it there through the ingress of a worker.

import { createToken, ctl } from "../cluster.ts";
import { Dashboard, launchBrowser, type Steps } from "../dashboard.ts";

export const steps: Steps = {
  "publish the dashboard": async (ui) => {
    await ui.link("Ingress").click();
    await ui.button("Publish").click();
    await ui.field("Host").fill("shoal.lan");
    await ui.capture("dashboard-publish");
    await ui.confirm("Publish");
    await ui.sees("Valid", ui.card("Dashboard and API"));
    await ui.capture("dashboard-domain");
  },

  "log in on the domain, and unpublish it": async (ui) => {
    const worker = await ctl("node", "inspect", "--format", "{{.Status.Addr}}", "w1");
    const browser = await launchBrowser(`--host-resolver-rules=MAP shoal.lan ${worker}`);
    try {
      const remote = await Dashboard.open(browser, "http://shoal.lan/ingress");
      await remote.logIn(await createToken("remote", "admin"));
      await remote.button("Unpublish").click();
      await remote.sees("This includes your session");
      await remote.confirm("Unpublish");
    } finally {
      await browser.close();
    }
    await ui.button("Publish").waitFor();
  },
};
