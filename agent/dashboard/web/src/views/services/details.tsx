import { PayloadKind, RestartCondition, type Service, UpdateOrder } from "@/generated";
import { formatPort, formatResources, plural, sentenceCase, shortImage } from "@/model/format";
import { nameOf } from "@/model/objects";
import { cluster, type LiveService } from "@/state/cluster";
import { Labels, Tags } from "@/ui/Badge";
import { Properties, Property } from "@/ui/Card";
import { ServiceLinks, Time } from "@/ui/text";
import { replicaCounts } from "./ServiceTable";

const DOCKER_SOCKET = /^\/+(var\/)?run\/(docker|shoal\/docker(-viewer)?)\.sock$/;
const VIEWER_SOCKET = "/run/shoal/docker-viewer.sock";

const MODES = {
  replicated: "Replicated",
  global: "Global",
  replicatedJob: "Job",
  globalJob: "Global job",
};

export function ServiceSummaryCard({ service }: { service: LiveService }) {
  const { spec, ports, job } = service;
  return (
    <Properties>
      <Property name="Image">{shortImage(spec?.task?.container?.image)}</Property>
      <Property name="Mode">{MODES[spec?.mode?.mode.case ?? "replicated"]}</Property>
      <Property name="Replicas">{replicaCounts(service)}</Property>
      {spec?.jobTimeout && (
        <Property name="Time limit">{plural(spec.jobTimeout.seconds, "second")}</Property>
      )}
      {spec?.schedule ? (
        <Property name="Schedule">
          <code>{spec.schedule.cron}</code>{" "}
          {spec.schedule.suspended ? "suspended" : <Time value={job?.nextAt} />}
        </Property>
      ) : (
        <Property name="Published ports">
          <Tags values={ports.map(formatPort)} />
        </Property>
      )}
    </Properties>
  );
}

export function ServiceSettings({ service: { spec, imagePlatforms } }: { service: Service }) {
  const task = spec?.task;
  const container = task?.container;
  if (!spec || !task || !container) return null;
  const command = [...container.command, ...container.args].join(" ");
  const health = container.healthcheck;
  const check = health?.http ? `HTTP ${health.http}` : health?.test.slice(1).join(" ");
  return (
    <Properties stacked>
      <Property name="Image">
        <code>{container.image}</code>
      </Property>
      <Property name="Command">{command ? <pre>{command}</pre> : null}</Property>
      <Property name="Health check">{check ? <pre>{check}</pre> : null}</Property>
      <Property name="Environment">
        {container.env.length > 0 && (
          <details>
            <summary>{plural(container.env.length, "variable")}</summary>
            <pre>{container.env.join("\n")}</pre>
          </details>
        )}
      </Property>
      <Property name="Mounts">
        <Tags
          values={container.mounts.map(({ source, target, readOnly }) =>
            [source, target, readOnly && "ro"].filter(Boolean).join(":"),
          )}
        />
      </Property>
      {container.mounts.some(({ source }) => DOCKER_SOCKET.test(source)) && (
        <Property name="Docker API">
          {container.mounts.some(({ source }) => source.endsWith(VIEWER_SOCKET))
            ? "Read-only"
            : "Full access"}
        </Property>
      )}
      <Property name="Secrets and configs">
        <Tags
          values={container.payloads
            .filter(({ kind }) => kind !== PayloadKind.FILES)
            .map(({ name }) => name)}
        />
      </Property>
      <Property name="Networks">
        <Tags
          values={task.networks.map(({ networkId }) => nameOf(cluster.networks.get(networkId)))}
        />
      </Property>
      <Property name="Depends on">
        <ServiceLinks names={spec.dependsOn.map(({ service }) => service)} />
      </Property>
      <Property name="Limits">{formatResources(container.limits)}</Property>
      <Property name="Reservations">{formatResources(task.reservations)}</Property>
      <Property name="Constraints">
        <Tags values={task.placement?.constraints ?? []} />
      </Property>
      {imagePlatforms
        .filter(({ image }) => image === container.image)
        .map(({ image, platforms }) => (
          <Property key={image} name="Image platforms">
            <Tags
              values={platforms.map(({ os, architecture, variant }) =>
                [os, architecture, variant].filter(Boolean).join("/"),
              )}
            />
          </Property>
        ))}
      <Property name="Restart condition">
        {sentenceCase(RestartCondition[task.restart?.condition ?? RestartCondition.ANY])}
      </Property>
      <Property name="Update order">
        {sentenceCase(UpdateOrder[spec.update?.order ?? UpdateOrder.STOP_FIRST])}
      </Property>
      <Property name="Labels">
        <Labels labels={spec.labels} />
      </Property>
    </Properties>
  );
}
