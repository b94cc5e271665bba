// Refusals and failures, and the controls that resolve them.

import { ctl, deploy } from "../cluster.ts";
import type { Dashboard } from "../dashboard.ts";

const SITE = "services:\n  web:\n    image: busybox\n    deploy: {replicas: 0}\n";
const ROUTE = "    x-shoal-ingress: moved.localhost:80\n";
const REFUSAL =
  /moved\.localhost belongs to stack former, which used it earlier; an admin can release it\. Use Release on the page of former\.$/;

/** Moves a domain to another stack. The first attempt to release it gets no response. */
export async function releaseDomain(ui: Dashboard) {
  await deploy("former", SITE + ROUTE);
  await deploy("former", SITE);
  await ui.visit("/deploy");
  await ui.field("Stack name").fill("heir");
  await ui.edit(SITE + ROUTE);
  await ui.button("Review plan").click();
  await ui.sees(REFUSAL);
  await ui.button("Discard changes").click();

  await deploy("heir", SITE);
  await ui.visit("/services/heir_web/settings");
  await ui.button("Add domain").click();
  await ui.field("Domain").and(ui.page.getByRole("textbox")).fill("moved.localhost");
  await ui.field("Container port").fill("80");
  await ui.button("Review").click();
  await ui.sees(REFUSAL, ui.dialog);
  await ui.capture("reserved-domain");
  await ui.link("Release on the page of former").click();

  await ui.page.route("**/ReleaseReservations", (route) => route.abort(), { times: 1 });
  await ui.button("Release").click();
  await ui.dialog.getByRole("button", { name: "Release" }).click();
  await ui.sees("no response from the cluster; the request may have taken effect", ui.dialog);
  await ui.confirm("Release");
  await ui.card("Reserved host names and ports").waitFor({ state: "detached" });

  await deploy("heir", SITE + ROUTE);
  await ctl("stack", "rm", "former", "heir");
}
