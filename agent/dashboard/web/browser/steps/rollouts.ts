import { ctl, deploy } from "../cluster.ts";
import type { Dashboard } from "../dashboard.ts";

const MAILER = `services:
  sender: {image: busybox, command: sleep 3600, init: true}
`;

export async function seeAutomaticRollback(ui: Dashboard) {
  await deploy("mailer", MAILER, "--monitor", "0s");
  await ui.visit("/stacks/mailer");
  await ui.page.getByRole("heading", { name: "mailer", exact: true }).waitFor();
  await ui.link("Edit").click();
  await ui.sees("sleep 3600");
  await ui.edit(MAILER.replace("sleep 3600", "/missing"));
  await ui.button("Review plan").click();
  await ui.field("Roll back if the deploy fails").check();
  await ui.confirm("Deploy");

  await ui.sees("failed and was rolled back", ui.card("Rollout of revision 2"));
  await ui.sees("(rolled back)", ui.page.locator(".page-header"));
  await ui.visit("/");
  await ui.sees(/^Rolled back$/, ui.card("Recent deploys"));
  await ctl("stack", "rm", "mailer");
}
