import { cluster } from "@/state/cluster";
import { isAdmin } from "@/state/user";
import { Card } from "@/ui/Card";
import { Page } from "@/ui/Page";
import { Tabs } from "@/ui/Tabs";
import { AcknowledgeLossButton } from "./AcknowledgeLoss";
import { AlertList } from "./AlertList";
import { AlertHistory } from "./archive";
import { Notifiers } from "./Notifiers";
import { SilenceButton, Silences } from "./Silences";

export function AlertsPage({ tab }: { tab?: string }) {
  const current = (
    <>
      <Card title="Active alerts">
        <AlertList
          alerts={cluster.alerts.list}
          actions={(alert) =>
            isAdmin() && (
              <>
                <AcknowledgeLossButton alert={alert} />
                {!alert.silenced && <SilenceButton alert={alert} />}
              </>
            )
          }
        />
      </Card>
      <Silences />
      {isAdmin() && <Notifiers />}
    </>
  );
  return (
    <Page title="Alerts" description="An alert clears by itself when its problem ends.">
      <Tabs base="/alerts" selected={tab} tabs={{ Current: current, History: <AlertHistory /> }} />
    </Page>
  );
}
