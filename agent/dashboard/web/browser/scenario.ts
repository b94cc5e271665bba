// The end-to-end test. Each step builds on the cluster state that the previous steps have left.

import { createToken, disableAcme, setting } from "./cluster.ts";
import { Dashboard, launchBrowser, type Steps } from "./dashboard.ts";
import { startRelay } from "./relay.ts";
import * as access from "./steps/access.ts";
import * as infrastructure from "./steps/infrastructure.ts";
import * as refusals from "./steps/refusals.ts";
import * as rollouts from "./steps/rollouts.ts";
import * as workloads from "./steps/workloads.ts";

await disableAcme();
const relay = await startRelay(new URL(setting("TEST_URL")));
const browser = await launchBrowser();
const ui = await Dashboard.open(browser, relay.url);
const adminToken = await createToken("admin", "admin");

const steps: Steps = {
  "log in": () => access.logIn(ui, adminToken),
  "deploy from the editor": workloads.deployFromEditor,
  "see what is unprotected": infrastructure.seeUnprotected,
  "scale a service": workloads.scale,
  "read logs": workloads.readLogs,
  "use the terminal": workloads.useTerminal,
  "edit a stack that ctl deployed, and roll it back": workloads.breakAndRollBack,
  "restart a service": workloads.restart,
  "see an automatic rollback": rollouts.seeAutomaticRollback,
  "explain a failing health check and route": workloads.explainOutages,
  "release a reserved domain": refusals.releaseDomain,
  "back up and move a volume": infrastructure.backUpAndMove,
  "list resources": infrastructure.listResources,
  "drain a node": infrastructure.drain,
  "lose the connection": () => infrastructure.loseConnection(ui, relay),
  "watch a node fail": infrastructure.watchNodeFail,
  "check a viewer's limits": access.viewerLimits,
  "check a deployer's limits": access.deployerLimits,
  "follow a change of permissions": access.followAccess,
  "use a login link": access.useLoginLink,
};

try {
  await ui.run(steps);
} finally {
  await browser.close();
}
