import { Page } from "@/ui/Page";
import { EventTable } from "./EventTable";

export function EventsPage() {
  return (
    <Page title="Events" description="Recent changes in the cluster, and who made them.">
      <EventTable />
    </Page>
  );
}
