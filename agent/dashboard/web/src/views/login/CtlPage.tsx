import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { useAction, useQuery } from "@/api/hooks";
import { LoginCard } from "@/shell/LoginPage";
import { shortName } from "@/state/user";
import { Button, CopyButton, LinkButton } from "@/ui/Button";
import { Checkbox } from "@/ui/fields";
import { Loaded, Notice } from "@/ui/states";
import { roleName } from "@/views/team/AccessFields";

/** The browser's part of `ctl context login`. The code goes to no other host than 127.0.0.1. */
export function CtlPage() {
  const {
    challenge = "",
    device = "",
    port,
  } = Object.fromEntries(new URLSearchParams(location.search));
  const identity = useQuery((options) => api.tokens.whoAmI({}, options), []);
  const { busy, error, run } = useAction();
  const [remote, setRemote] = useState(false);
  const [code, setCode] = useState("");
  const authorize = async () => {
    const { code } = await api.users.authorizeCli({ challenge, device });
    setCode(code);
    if (!remote) location.assign(`http://127.0.0.1:${Number(port)}/${challenge}/${code}`);
  };
  if (code) {
    return (
      <LoginCard title="Paste this code into ctl">
        <pre class="code-block">{code}</pre>
        <Notice tone="warning">Do not send this code to another person.</Notice>
        <CopyButton text={code} />
      </LoginCard>
    );
  }
  return (
    <LoginCard title="Authorize ctl">
      <Loaded query={identity}>
        {({ name, access }) => (
          <>
            <p>
              The command line on <strong>{device.slice(0, 64)}</strong> will act as{" "}
              <strong>{shortName(name)}</strong>, with the {roleName(access?.role).toLowerCase()}{" "}
              role.
            </p>
            <p class="muted">
              Continue only if you have just run <code>ctl context login</code> yourself.
            </p>
            <Checkbox
              label="ctl runs on another machine"
              checked={remote}
              onChange={() => setRemote(!remote)}
            />
            {error && <Notice tone="bad">{error}</Notice>}
            <Button variant="primary" busy={busy} onClick={() => run(authorize)}>
              Authorize
            </Button>
            <LinkButton href="/">Cancel</LinkButton>
          </>
        )}
      </Loaded>
    </LoginCard>
  );
}
