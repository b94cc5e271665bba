import { cluster } from "@/state/cluster";
import { isAdmin } from "@/state/user";
import { Card } from "@/ui/Card";
import { Page } from "@/ui/Page";
import { AlertList } from "./AlertList";
import { Notifiers } from "./Notifiers";

export function AlertsPage() {
  return (
    <Page title="Alerts" description="An alert clears by itself when its problem ends.">
      <Card title="Active alerts">
        <AlertList alerts={cluster.alerts.list} />
      </Card>
      {isAdmin() && <Notifiers />}
    </Page>
  );
}
