// A viewer finds the commits behind a memory leak and a slow view of Django.
// tests/tests/ingress/django_releases/diagnosis.rs has deployed them.

import { setting } from "../cluster.ts";
import type { Dashboard, Steps } from "../dashboard.ts";

async function findLeak(ui: Dashboard) {
  await ui.visit("/stacks/shop");
  await ui.link("Metrics").click();
  await ui.field("Time range").selectOption("Last hour");
  const kills = ui.row("OOM kill").last();
  await ui.sees(setting("TEST_LEAKING_COMMIT"), kills);
  await ui.sees("Release 2 by Ann", kills);
  await ui.sees("128 MiB", ui.card("Metrics"));
  await ui.capture("incident-metrics");

  await kills.getByRole("link", { name: "Logs" }).click();
  await ui.sees("502", ui.row("POST shop.lan/export"));
  await ui.capture("incident-leak");
  await ui.page.goBack();
}

async function findSlowView(ui: Dashboard) {
  await ui.link("Highest Latency").click();
  await ui.sees("search complete", ui.card("Requests"));
  const earliest = ui.row("GET shop.lan/report").last();
  await ui.sees(setting("TEST_SLOW_COMMIT"), earliest);
  await ui.sees("Release 3 by Ann", earliest);
  await ui.sees("read complete");
  await ui.capture("incident-slow-view");
}

export const steps: Steps = {
  "find the commit behind the kills": findLeak,
  "find the commit behind the slow requests": findSlowView,
};
