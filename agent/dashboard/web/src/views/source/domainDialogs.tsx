import type { ComponentProps } from "preact";
import { useState } from "preact/hooks";
import { navigate } from "wouter-preact/use-browser-location";
import {
  type ComposeProject,
  type GitSource,
  type HttpRoute,
  PortProtocol,
  type PortSpec,
  type Service,
} from "@/generated";
import { missingDomainGrants } from "@/model/git";
import { nameOf } from "@/model/objects";
import {
  addRoutes,
  copyRoutes,
  removeRoute,
  setRoutePort,
  sourceHost,
  unpublishPort,
} from "@/model/source/routes";
import { cluster, stackNameOf } from "@/state/cluster";
import { isJob } from "@/state/status";
import { canEdit } from "@/state/user";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField, SelectField } from "@/ui/fields";
import { Notice } from "@/ui/states";
import { propose, useReviewEdit } from "./review";

/** A host name with an optional path. It also matches a pasted URL. */
const ADDRESS = /^(?:https?:\/\/)?((?:\*\.)?[\w.-]+)(\/[^\s:$?#]*)?$/;

function routableServices(): Service[] {
  return cluster.services.list.filter(
    (service) => service.stackId && !isJob(service) && canEdit(stackNameOf(service)),
  );
}

function isRestricted({ allow, basicAuth, forwardAuth }: HttpRoute): boolean {
  return Boolean(allow.length > 0 || basicAuth || forwardAuth);
}

function routesOfHost(host: string): HttpRoute[] {
  return cluster.services.list
    .flatMap(({ spec }) => spec?.routes ?? [])
    .filter((route) => route.host === host);
}

/** Returns the `ports` that individually publish one of the container's TCP ports `targets`. */
function publishedAmong(ports: PortSpec[], targets: number[]): PortSpec[] {
  return ports.filter(
    ({ protocol, extraPorts, targetPort }) =>
      protocol === PortProtocol.TCP && extraPorts === 0 && targets.includes(targetPort),
  );
}

function describePublished({ publishedPort, targetPort }: PortSpec): string {
  return publishedPort ? `port ${publishedPort}` : `the dynamic port for ${targetPort}`;
}

/** Makes the stack's page check a route. */
function requestCheck(host: string, path = "") {
  navigate(`?check=${encodeURIComponent(host + path)}`, { replace: true });
}

function PortField(props: ComponentProps<"input">) {
  return (
    <InputField
      {...props}
      label="Container port"
      name="port"
      type="number"
      min={1}
      max={65535}
      required
      hint="The port on which the service speaks HTTP. It need not be published."
    />
  );
}

export function AddDomainDialog({ service: fixed }: { service?: Service }) {
  const reviewEdit = useReviewEdit();
  const [service, setService] = useState(fixed);
  const { routes = [], ports = [] } = service?.spec ?? {};
  const hosts = [...new Set(routes.filter(({ redirect }) => !redirect).map(({ host }) => host))];
  const [chosen, choose] = useState<string>();
  const original = [...hosts, ""].find((host) => host === chosen) ?? hosts[0] ?? "";
  const copied = routes.filter(({ host }) => host === original);
  const foreign = routesOfHost(original).filter(
    ({ path }) => !copied.some((route) => route.path === path),
  );
  const choices = fixed ? [fixed] : routableServices();

  const [typedPort, setTypedPort] = useState<string>();
  const port =
    typedPort ?? String(routes.find(({ port }) => port)?.port ?? ports[0]?.targetPort ?? "");
  const targets = original ? copied.map((route) => route.port) : [Number(port)];
  const published = publishedAmong(service?.ports.length ? service.ports : ports, targets);

  const submit: SubmitHandler = async (field) => {
    const [, host, path] = field("domain").trim().replace(/\/+$/, "").match(ADDRESS) ?? [];
    if (!host) throw new Error("Enter a host name without a port, such as shop.example.com");
    if (original && path) throw new Error('To add a single path, set Routes to "A new route"');
    const [name, route] = [
      service?.shortName ?? "",
      { host: host.toLowerCase(), tls: field("tls") || undefined },
    ];
    const edit = async (project: ComposeProject, git?: GitSource) => {
      const from = original && (await sourceHost(propose, project, name, original));
      let edited = from
        ? copyRoutes(project, name, from, copied.length, route, Boolean(git))
        : addRoutes(project, name, [{ ...route, path, port }], Boolean(git));
      const unpublished = field("unpublish") ? published : [];
      for (const target of new Set(unpublished.map(({ targetPort }) => targetPort)))
        edited = unpublishPort(edited, name, target);
      return edited;
    };
    return reviewEdit(stackNameOf(service), edit, {
      onDeployed: () => requestCheck(route.host, path),
      missingGrants: ({ grants }) => missingDomainGrants(grants, route.host),
    });
  };
  return (
    <FormDialog
      title={fixed ? `Add a domain to ${nameOf(fixed)}` : "Add a domain"}
      submitLabel="Review"
      onSubmit={submit}
    >
      {choices.length === 0 && (
        <Notice tone="neutral">Deploy a stack first. A domain leads to one of its services.</Notice>
      )}
      <InputField
        label="Domain"
        name="domain"
        required
        placeholder="shop.example.com"
        hint="Point its DNS record at the cluster. You can add a path, such as /api."
      />
      {!fixed && (
        <SelectField
          label="Service"
          required
          onChange={(event) => setService(cluster.services.named(event.currentTarget.value))}
        >
          <option value="">Choose…</option>
          {choices.map((choice) => (
            <option key={choice.id}>{nameOf(choice)}</option>
          ))}
        </SelectField>
      )}
      {hosts.length > 0 && (
        <SelectField
          label="Routes"
          value={original}
          onChange={(event) => choose(event.currentTarget.value)}
        >
          {hosts.map((host) => (
            <option key={host} value={host}>
              The same paths and rules as {host}
            </option>
          ))}
          <option value="">A new route</option>
        </SelectField>
      )}
      {foreign.length > 0 && (
        <Notice tone="warning">
          Other services serve {foreign.map(({ path }) => path).join(", ")} of {original}. Add the
          domain to them too.
        </Notice>
      )}
      {!original && routes.some(isRestricted) && (
        <Notice tone="warning">
          The new route is public. The access rules of the service's other routes do not apply to
          it.
        </Notice>
      )}
      {!original && (
        <PortField value={port} onInput={(event) => setTypedPort(event.currentTarget.value)} />
      )}
      {published.length > 0 && (
        <Checkbox
          label={`Stop publishing ${[...new Set(published.map(describePublished))].join(", ")}, which bypasses HTTPS and access rules`}
          name="unpublish"
        />
      )}
      <SelectField
        label="Certificate"
        name="tls"
        hint="Automatic uses ACME, or the internal CA for private names such as shop.lan."
      >
        <option value="">Automatic</option>
        <option value="internal">Internal CA</option>
        <option value="none">None (plain HTTP)</option>
      </SelectField>
    </FormDialog>
  );
}

export function ChangePortDialog({ service, route }: { service: Service; route: HttpRoute }) {
  const reviewEdit = useReviewEdit();
  const { host, path, port } = route;
  const submit: SubmitHandler = (field) =>
    reviewEdit(
      stackNameOf(service),
      async (project) => {
        const written = await sourceHost(propose, project, service.shortName, host);
        return setRoutePort(
          project,
          service.shortName,
          { host: written, path },
          Number(field("port")),
        );
      },
      { onDeployed: () => requestCheck(host, path === "/" ? "" : path) },
    );
  return (
    <FormDialog title={`Change the port of ${host}${path}`} submitLabel="Review" onSubmit={submit}>
      <PortField defaultValue={port} />
    </FormDialog>
  );
}

export function RemoveDomainDialog({ service, route }: { service: Service; route: HttpRoute }) {
  const reviewEdit = useReviewEdit();
  const { host, path } = route;
  const [fallback] = routesOfHost(host)
    .filter((other) => path.startsWith(other.path.replace(/\/?$/, "/")) && other.path !== path)
    .sort((a, b) => b.path.length - a.path.length);
  const submit = () =>
    reviewEdit(stackNameOf(service), async (project) => {
      const written = await sourceHost(propose, project, service.shortName, host);
      return removeRoute(project, service.shortName, written, path);
    });
  return (
    <FormDialog title={`Remove ${host}${path}?`} submitLabel="Review" onSubmit={submit}>
      <p>
        This removes the route and its access rules from {nameOf(service)}. The service keeps
        running.
      </p>
      {fallback && (
        <Notice tone={isRestricted(route) ? "bad" : "neutral"}>
          Requests for {path} will use the route {host}
          {fallback.path}
          {isRestricted(fallback) ? " and its access rules." : ", which is public."}
        </Notice>
      )}
    </FormDialog>
  );
}
