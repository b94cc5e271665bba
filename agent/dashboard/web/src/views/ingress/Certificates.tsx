import { timestampMs } from "@bufbuild/protobuf/wkt";
import { api } from "@/api/client";
import { type CertificateStatus, type RouteStatus, RouteTls } from "@/generated";
import { now } from "@/state/page";
import type { Status } from "@/state/status";
import { isAdmin } from "@/state/user";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog } from "@/ui/Dialog";
import { type Column, Table } from "@/ui/Table";
import { Message, Time } from "@/ui/text";

const SOURCES: Record<RouteTls, string> = {
  [RouteTls.ACME]: "ACME",
  [RouteTls.INTERNAL]: "Internal CA",
  [RouteTls.SECRET]: "Secret",
  [RouteTls.NONE]: "None",
};

export function certificateStatus(certificate?: CertificateStatus): Status {
  const { notAfter, error } = certificate ?? {};
  if (!notAfter)
    return error ? { tone: "bad", label: "Failed" } : { tone: "busy", label: "Pending" };
  if (timestampMs(notAfter) < now.value) return { tone: "bad", label: "Expired" };
  return error ? { tone: "warning", label: "Not renewed" } : { tone: "good", label: "Valid" };
}

const COLUMNS: Column<CertificateStatus>[] = [
  {
    title: "Host",
    kind: "text",
    cell: ({ host, error }) => (
      <>
        {host}
        <small>
          <Message text={error} />
        </small>
      </>
    ),
  },
  { title: "Status", cell: (certificate) => <Badge {...certificateStatus(certificate)} /> },
  {
    title: "Source",
    cell: ({ tls, issuer, dnsProvider }) => (
      <>
        {SOURCES[tls]}
        {tls !== RouteTls.INTERNAL && <small>{issuer}</small>}
        {dnsProvider && <small>DNS-01 through {dnsProvider}</small>}
      </>
    ),
  },
  { title: "Expires", cell: ({ notAfter }) => <Time value={notAfter} /> },
  { title: "Next renewal", cell: ({ nextAttempt }) => <Time value={nextAttempt} /> },
  {
    title: "Actions",
    kind: "actions",
    cell: ({ host, tls }) =>
      isAdmin() &&
      tls !== RouteTls.SECRET && (
        <DialogButton variant="quiet" dialog={<RenewDialog host={host} />}>
          Renew
        </DialogButton>
      ),
  },
];

export function Certificates({ routes }: { routes: RouteStatus[] }) {
  const byHost = new Map(
    routes.flatMap(({ certificate }) => (certificate ? [[certificate.host, certificate]] : [])),
  );
  if (byHost.size === 0) return null;
  return (
    <Card title="Certificates">
      <Table
        rows={[...byHost.values()]}
        columns={COLUMNS}
        rowKey={({ host }) => host}
        searchText={({ host }) => host}
      />
    </Card>
  );
}

function RenewDialog({ host }: { host: string }) {
  const renew = async () => {
    await api.ingress.renewHost({ host });
    return `Requested a certificate for ${host}`;
  };
  return (
    <FormDialog title={`Renew ${host}?`} submitLabel="Renew" onSubmit={renew}>
      <p>
        This requests a new certificate now. With a public CA, each attempt counts against its rate
        limits.
      </p>
    </FormDialog>
  );
}
