import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { type RouteStatus, RouteTls } from "@/generated";
import { isAdmin } from "@/state/user";
import { Badge } from "@/ui/Badge";
import { LinkButton } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField, SelectField } from "@/ui/fields";
import { Notice, Notices } from "@/ui/states";
import { certificateStatus } from "./Certificates";

export function DashboardDomain() {
  const { data } = useQuery((options) => api.ingress.getIngress({}, options), [], { live: true });
  const domain = data?.dashboard;
  if (!data || !(domain || isAdmin())) return null;
  const actions = isAdmin() && (
    <div class="row">
      {domain && <LinkButton href={`/ingress?check=${domain.route?.host}`}>Check</LinkButton>}
      {domain && (
        <DialogButton dialog={<UnpublishDialog domain={domain} />}>Unpublish</DialogButton>
      )}
      <DialogButton dialog={<PublishDialog domain={domain} allow={data.dashboardAllow} />}>
        {domain ? "Change" : "Publish"}
      </DialogButton>
    </div>
  );
  return (
    <Card title="Dashboard and API" actions={actions} padded>
      {domain ? (
        <div class="row">
          <a href={domain.url}>{domain.url}</a>
          <span class="muted push-right">Certificate</span>
          <Badge {...certificateStatus(domain.certificate)} />
        </div>
      ) : (
        <p class="muted">Publish the dashboard on a domain to give your team one address.</p>
      )}
      {data.dashboardAllow.length > 0 && (
        <p class="muted">Admitting only {data.dashboardAllow.join(", ")}</p>
      )}
      {data.nextDashboard && (
        <Notice tone="warning" title={`Moving to ${data.nextDashboard.url}`}>
          The address changes once it has a certificate. To cancel, publish the current host again.
        </Notice>
      )}
      <Notices
        tone="bad"
        messages={[
          domain?.certificate?.error,
          data.nextDashboard?.certificate?.error,
          domain?.error && `${domain.error}. ${domain.nextStep}`,
        ]}
      />
    </Card>
  );
}

function LossNotice({ url }: { url: string }) {
  return (
    <Notice tone="warning">
      Browser logins, contexts, invitation links, single sign-on and Git webhooks that use {url}{" "}
      stop working.
      {location.origin === url &&
        " This includes your session: make sure that you have an API token or SSH access to a manager."}
    </Notice>
  );
}

function PublishDialog({ domain, allow }: { domain?: RouteStatus; allow: string[] }) {
  const [text, setText] = useState(domain?.route?.host ?? "");
  const host = text.trim().toLowerCase();
  const publish: SubmitHandler = async (field) => {
    await api.ingress.setDashboardDomain({
      host,
      tls: field("tls") ? Number(field("tls")) : undefined,
      allow: { ranges: field("allow").match(/[^\s,]+/g) ?? [] },
    });
    if (domain && domain.route?.host !== host) return `Moving the dashboard to ${host}`;
    return `Published the dashboard on ${host}`;
  };
  return (
    <FormDialog
      title="Publish the dashboard"
      submitLabel="Publish"
      disabled={!host}
      onSubmit={publish}
    >
      <InputField
        label="Host"
        placeholder="shoal.example.com"
        value={text}
        onInput={(event) => setText(event.currentTarget.value)}
        hint="Its DNS records must point to the cluster. No stack can route this host."
      />
      <SelectField label="Certificate" name="tls">
        <option value="">Automatic</option>
        <option value={RouteTls.ACME}>ACME</option>
        <option value={RouteTls.INTERNAL}>Internal CA</option>
      </SelectField>
      <InputField
        label="Allowed addresses"
        name="allow"
        defaultValue={allow.join(", ")}
        hint="Addresses or CIDR ranges, also for the API port. Leave empty for all. Git webhooks are exempt."
      />
      {domain && domain.route?.host !== host && <LossNotice url={domain.url} />}
    </FormDialog>
  );
}

function UnpublishDialog({ domain: { url } }: { domain: RouteStatus }) {
  const unpublish = async () => {
    await api.ingress.setDashboardDomain({});
    return `Removed ${url}`;
  };
  return (
    <FormDialog
      title="Unpublish the dashboard?"
      submitLabel="Unpublish"
      destructive
      onSubmit={unpublish}
    >
      <LossNotice url={url} />
      <p class="muted">An allow list is removed too, so the API port then admits all addresses.</p>
    </FormDialog>
  );
}
