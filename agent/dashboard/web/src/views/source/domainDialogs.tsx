import { useState } from "preact/hooks";
import { navigate } from "wouter-preact/use-browser-location";
import type { HttpRoute, Service } from "@/generated";
import { nameOf } from "@/model/objects";
import { addRoute, removeRoute } from "@/model/source/service";
import { cluster, stackNameOf } from "@/state/cluster";
import { isJob } from "@/state/status";
import { canManage } from "@/state/user";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField, SelectField } from "@/ui/fields";
import { Notice } from "@/ui/states";
import { reviewEdit } from "./review";

/** A host name with an optional path. It also matches a pasted URL. */
const ADDRESS = /^(?:https?:\/\/)?((?:\*\.)?[\w.-]+)(\/[^\s:$?#]*)?$/;

function routableServices(): Service[] {
  return cluster.services.list.filter(
    (service) => service.stackId && !isJob(service) && canManage(stackNameOf(service)),
  );
}

export function AddDomainDialog({ service: fixed }: { service?: Service }) {
  const [service, setService] = useState(fixed);
  const { routes = [], ports = [] } = service?.spec ?? {};
  const restricted = routes.find(
    ({ allow, basicAuth, forwardAuth }) => allow.length > 0 || basicAuth || forwardAuth,
  );
  const choices = fixed ? [fixed] : routableServices();

  const submit: SubmitHandler = async (field) => {
    const [, host, path] = field("domain").trim().replace(/\/+$/, "").match(ADDRESS) ?? [];
    if (!host) throw new Error("Enter a host name without a port, such as shop.example.com");
    const route = {
      host: host.toLowerCase(),
      path,
      port: Number(field("port")),
      tls: field("tls") || undefined,
    };
    return reviewEdit(
      stackNameOf(service),
      (project) => addRoute(project, service?.shortName ?? "", route, Boolean(field("restricted"))),
      () => navigate(`?check=${encodeURIComponent(route.host + (path ?? ""))}`, { replace: true }),
    );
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
      <InputField
        label="Container port"
        name="port"
        type="number"
        min={1}
        max={65535}
        required
        defaultValue={routes.find(({ port }) => port)?.port ?? ports[0]?.targetPort ?? ""}
        hint="The port on which the service speaks HTTP. It need not be published."
      />
      <SelectField
        label="Certificate"
        name="tls"
        hint="Automatic uses ACME, or the internal CA for private names such as shop.lan."
      >
        <option value="">Automatic</option>
        <option value="internal">Internal CA</option>
        <option value="none">None (plain HTTP)</option>
      </SelectField>
      {restricted && (
        <Checkbox
          label={`Restrict access as for ${restricted.host}${restricted.path}`}
          name="restricted"
          defaultChecked
        />
      )}
    </FormDialog>
  );
}

export function RemoveDomainDialog({
  service,
  route: { host, path },
}: {
  service: Service;
  route: HttpRoute;
}) {
  const submit = () =>
    reviewEdit(stackNameOf(service), (project) =>
      removeRoute(project, service.shortName, host, path),
    );
  return (
    <FormDialog title={`Remove ${host}${path}?`} submitLabel="Review" onSubmit={submit}>
      <p>
        This removes the route and its access rules from {nameOf(service)}. The service keeps
        running.
      </p>
    </FormDialog>
  );
}
