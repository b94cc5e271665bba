import { cluster } from "@/state/cluster";
import { isAdmin } from "@/state/user";
import { Card } from "@/ui/Card";
import { Page } from "@/ui/Page";
import { AlertList } from "./AlertList";
import { JobRuns, PastAlerts } from "./archive";
import { Notifiers } from "./Notifiers";
import { Silences } from "./Silences";

export function AlertsPage() {
  return (
    <Page title="Alerts" description="An alert clears by itself when its problem ends.">
      <Card title="Active alerts">
        <AlertList alerts={cluster.alerts.list} />
      </Card>
      <Silences />
      {isAdmin() && <Notifiers />}
      <PastAlerts />
      <JobRuns />
    </Page>
  );
}
