import { Link } from "wouter-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { RouteFailure, type RouteStatus, RouteTls, type RouteTraffic } from "@/generated";
import { formatNumber, formatPercent, sentenceCase } from "@/model/format";
import { formatBucket, LATENCY_BOUNDS, percentileBucket } from "@/model/latency";
import { paths } from "@/model/paths";
import type { Status } from "@/state/status";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { Loaded, MissingNodes, Notice } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Message } from "@/ui/text";
import { usageInterval } from "@/views/usage/polling";
import { RouteActions } from "./actions";
import { certificateStatus } from "./Certificates";

type RouteRow = RouteStatus & { traffic?: RouteTraffic };

export function useRoutes(stack?: string) {
  return useQuery((options) => api.ingress.listRoutes({ stack }, options), [stack], { live: true });
}

/** Shows a route's URL, as a link unless it has a wildcard. */
export function RouteLink({ url }: { url: string }) {
  if (!/^https?:\/\/[^*]/.test(url)) return url;
  return (
    <a href={url} target="_blank" rel="noreferrer">
      {url}
    </a>
  );
}

function routeStatus({
  route,
  readyTasks,
  certificate,
  failure,
  maintenance,
}: RouteStatus): Status {
  if (maintenance) return { tone: "warning", label: "Maintenance" };
  if (failure) return { tone: "bad", label: sentenceCase(RouteFailure[failure]) };
  if (readyTasks === 0 && !route?.redirect) return { tone: "bad", label: "No healthy task" };
  const tls = certificateStatus(certificate);
  if (route?.tls === RouteTls.NONE || tls.tone === "good")
    return { tone: "good", label: "Serving" };
  return { tone: tls.tone, label: `Certificate ${tls.label.toLowerCase()}` };
}

/** Names the options that change who is admitted or how requests are forwarded. */
function routeOptions({ route }: RouteStatus): string {
  const names = [
    route?.allow.length && "address list",
    route?.rateLimit && "rate limit",
    route?.basicAuth && "basic auth",
    route?.forwardAuth && "forward auth",
    route?.backendTls && `${route.backendTls.unverified ? "unverified " : ""}TLS to tasks`,
    route?.compress && "compression",
  ];
  return names.filter(Boolean).join(", ");
}

/** A column that is empty for a route without recent requests. */
function trafficColumn(
  title: string,
  format: (value: number) => string,
  value: (traffic: RouteTraffic) => number,
): Column<RouteRow> {
  return {
    title,
    kind: "number",
    cell: ({ traffic }) => (traffic?.requestsPerSecond ? format(value(traffic)) : null),
    sortKey: ({ traffic }) => (traffic?.requestsPerSecond ? value(traffic) : undefined),
  };
}

function latencyColumn(title: string, percent: number): Column<RouteRow> {
  return trafficColumn(
    title,
    (bucket) => formatBucket(bucket, LATENCY_BOUNDS),
    (traffic) => percentileBucket(traffic.latencyBuckets, percent) ?? 0,
  );
}

const COLUMNS: Column<RouteRow>[] = [
  {
    title: "URL",
    kind: "text",
    sortKey: ({ url }) => url,
    cell: (row) => (
      <>
        <RouteLink url={row.url} />
        <small>{routeOptions(row)}</small>
      </>
    ),
  },
  { title: "Status", cell: (row) => <Badge {...routeStatus(row)} /> },
  {
    title: "Target",
    kind: "text",
    cell: ({ route, service }) =>
      route?.redirect || (
        <Link href={paths.service(service)}>
          {service}:{route?.port}
        </Link>
      ),
  },
  trafficColumn("Requests/s", formatNumber, (traffic) => traffic.requestsPerSecond),
  trafficColumn(
    "4xx",
    formatPercent,
    (traffic) => traffic.clientErrorsPerSecond / traffic.requestsPerSecond,
  ),
  trafficColumn(
    "5xx",
    formatPercent,
    (traffic) => traffic.serverErrorsPerSecond / traffic.requestsPerSecond,
  ),
  latencyColumn("Median", 50),
  latencyColumn("p99", 99),
  { title: "Actions", kind: "actions", cell: (row) => <RouteActions status={row} /> },
];

export function RouteTable({ routes }: { routes: RouteStatus[] }) {
  const { data, error } = useQuery((options) => api.stats.getRouteTraffic({}, options), [], {
    intervalMs: usageInterval(),
  });
  const key = (route?: { host: string; path: string }) => `${route?.host}${route?.path}`;
  const traffic = new Map(data?.routes.map((route) => [key(route), route]));
  return (
    <>
      {routes
        .filter(({ failure }) => failure)
        .map((row) => (
          <Notice key={row.url} tone="bad" title={`${row.url}: ${row.error}`}>
            <p>
              <Message text={row.nextStep} remedies={row.remedies} />
            </p>
          </Notice>
        ))}
      <Table
        rows={routes.map((row) => ({ ...row, traffic: traffic.get(key(row.route)) }))}
        columns={COLUMNS}
        rowKey={({ url }) => url}
        searchText={({ url, service }) => `${url} ${service}`}
      />
      <p class="footnote">
        {error ? `Cannot load the traffic: ${error}` : "Traffic and latency cover the last minute."}
      </p>
      <MissingNodes errors={data?.nodeErrors ?? []} />
    </>
  );
}

/** Shows the routes of a stack, or of one of its services. */
export function RouteCard({ stack, service }: { stack: string; service?: string }) {
  const query = useRoutes(stack);
  return (
    <Card title="Routes" actions={<Link href="/ingress">Certificates</Link>}>
      <Loaded query={query}>
        {({ routes }) => (
          <RouteTable routes={routes.filter((route) => !service || route.service === service)} />
        )}
      </Loaded>
    </Card>
  );
}
