import { PlusIcon } from "lucide-preact";
import { useQuery } from "@/api/hooks";
import { LoginMethod } from "@/generated";
import { shortName, user } from "@/state/user";
import { Card, Properties, Property } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { Page } from "@/ui/Page";
import { roleName } from "./AccessFields";
import { NewLinkDialog, sharedUrl } from "./dialogs";
import { Sessions } from "./Sessions";

const METHODS = {
  [LoginMethod.UNSPECIFIED]: "Socket or SSH",
  [LoginMethod.TOKEN]: "API token",
  [LoginMethod.INVITATION]: "Invitation",
  [LoginMethod.OIDC]: "Single sign-on",
};

export function AccountPage() {
  const url = useQuery(sharedUrl, []).data;
  if (!user.value) return null;
  const { name, access, method } = user.value;
  const addDevice = method === LoginMethod.INVITATION && (
    <DialogButton
      variant="primary"
      icon={PlusIcon}
      dialog={<NewLinkDialog name={shortName(name)} />}
    >
      Add a device
    </DialogButton>
  );
  return (
    <Page title="Account" description="Your permissions and devices." actions={addDevice}>
      <Properties>
        <Property name="Name">{shortName(name)}</Property>
        <Property name="Login">{METHODS[method]}</Property>
        <Property name="Role">{roleName(access?.role)}</Property>
        <Property name="Stacks">{access?.stacks.join(", ") || "All"}</Property>
        {access?.grants[0] && <Property name="Grants">{access.grants.join(", ")}</Property>}
      </Properties>
      {method !== LoginMethod.UNSPECIFIED && <Sessions user={name} />}
      {url && (
        <Card title="Log in from a terminal" padded>
          <pre class="code-block">ctl context login prod {url}</pre>
        </Card>
      )}
    </Page>
  );
}
