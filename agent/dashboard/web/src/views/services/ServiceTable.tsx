import { BoxIcon } from "lucide-preact";
import type { Service } from "@/generated";
import { formatPort, shortImage } from "@/model/format";
import { nameOf } from "@/model/objects";
import type { LiveService } from "@/state/cluster";
import { isJob, serviceStatus } from "@/state/status";
import { Badge, Tags } from "@/ui/Badge";
import { Empty } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { ServiceLinks, Time } from "@/ui/text";

export function replicaCounts(service: LiveService): string {
  const { running, desired, completed, completions } = service.counts;
  return isJob(service) ? `${completed} / ${completions} done` : `${running} / ${desired}`;
}

const imageOf = (service: Service) => shortImage(service.spec?.task?.container?.image);

const COLUMNS: Column<LiveService>[] = [
  { title: "Name", cell: (service) => <ServiceLinks names={[nameOf(service)]} /> },
  { title: "Status", cell: (service) => <Badge {...serviceStatus(service)} /> },
  { title: "Replicas", cell: replicaCounts },
  { title: "Image", cell: imageOf },
  { title: "Published ports", cell: ({ ports }) => <Tags values={ports.map(formatPort)} /> },
  { title: "Updated", cell: ({ meta }) => <Time value={meta?.updatedAt} /> },
];

export function ServiceTable({ services }: { services: readonly LiveService[] }) {
  return (
    <Table
      rows={services}
      columns={COLUMNS}
      rowKey={({ id }) => id}
      searchText={(service) =>
        `${nameOf(service)} ${imageOf(service)} ${serviceStatus(service).label}`
      }
      empty={
        <Empty icon={BoxIcon} title="No services yet">
          Deploying a stack creates its services.
        </Empty>
      }
    />
  );
}
