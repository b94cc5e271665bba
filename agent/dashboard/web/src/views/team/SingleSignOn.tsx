import { PlusIcon, ShieldCheckIcon } from "lucide-preact";
import { Link } from "wouter-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { OidcProvider, OidcRule } from "@/generated";
import { plural } from "@/model/format";
import { Tags } from "@/ui/Badge";
import { Card, Properties, Property } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { ACCESS_COLUMNS } from "./AccessFields";
import { ProviderDialog, ReviewDialog, RuleDialog, sessionHours } from "./ssoDialogs";

export function SingleSignOn() {
  const query = useQuery((options) => api.users.getOidcProvider({}, options), [], { live: true });
  return (
    <Loaded query={query}>
      {({ provider, redirectUri }) => {
        if (!provider && redirectUri.startsWith("/")) {
          return (
            <Card>
              <Empty icon={ShieldCheckIcon} title="Single sign-on needs a domain">
                The provider returns users to a fixed address. First publish the dashboard on{" "}
                <Link href="/ingress">the Ingress page</Link>.
              </Empty>
            </Card>
          );
        }
        const edit = <ProviderDialog provider={provider} redirectUri={redirectUri} />;
        if (!provider) {
          return (
            <Card>
              <Empty
                icon={ShieldCheckIcon}
                title="Single sign-on is off"
                action={<DialogButton dialog={edit}>Connect a provider</DialogButton>}
              >
                Let your team log in through an OpenID Connect provider. Rules decide who gets which
                role.
              </Empty>
            </Card>
          );
        }
        const disconnect = (
          <ReviewDialog
            title="Disconnect the provider and delete its rules?"
            label="Disconnect"
            change={{ previousProvider: provider }}
          />
        );
        const toggle = (
          <ReviewDialog
            title={provider.required ? "Allow other logins?" : "Require single sign-on?"}
            label={provider.required ? "Allow" : "Require"}
            change={{
              previousProvider: provider,
              provider: { ...provider, required: !provider.required },
            }}
          />
        );
        return (
          <>
            <Properties stacked>
              <Property name="Issuer">{provider.issuer}</Property>
              <Property name="Client ID">{provider.clientId}</Property>
              <Property name="Redirect URI">{redirectUri}</Property>
              <Property name="Session lifetime">{plural(sessionHours(provider), "hour")}</Property>
              <Property name="Required">{provider.required ? "Yes" : "No"}</Property>
            </Properties>
            <div class="row">
              <DialogButton dialog={edit}>Edit provider</DialogButton>
              <DialogButton dialog={toggle}>
                {provider.required ? "Allow other logins" : "Require"}
              </DialogButton>
              <DialogButton dialog={disconnect}>Disconnect</DialogButton>
            </div>
            <Rules provider={provider} />
          </>
        );
      }}
    </Loaded>
  );
}

function Rules({ provider }: { provider: OidcProvider }) {
  const { rules } = provider;
  const without = (rule: OidcRule) => ({
    previousProvider: provider,
    provider: { ...provider, rules: rules.filter((other) => other !== rule) },
  });
  const actions = (rule: OidcRule) => (
    <>
      <DialogButton variant="quiet" dialog={<RuleDialog provider={provider} rule={rule} />}>
        Edit
      </DialogButton>
      {rules.length > 1 && (
        <DialogButton
          variant="quiet"
          dialog={<ReviewDialog title="Remove this rule?" label="Remove" change={without(rule)} />}
        >
          Remove
        </DialogButton>
      )}
    </>
  );
  const columns: Column<OidcRule>[] = [
    { title: "Claims", cell: ({ claims }) => <Tags values={claims} /> },
    ...ACCESS_COLUMNS,
    { title: "Actions", kind: "actions", cell: actions },
  ];
  const add = (
    <DialogButton icon={PlusIcon} dialog={<RuleDialog provider={provider} />}>
      Add rule
    </DialogButton>
  );
  return (
    <Card title="Rules" actions={add}>
      <Table rows={rules} columns={columns} rowKey={(rule) => String(rules.indexOf(rule))} />
      <p class="footnote">
        A user gets the highest role of all matching rules. Without a match, the login is refused.
      </p>
    </Card>
  );
}
