import { navigate, useLocationProperty } from "wouter-preact/use-browser-location";
import { useAction, useQuery } from "@/api/hooks";
import { postLogin, sessionKey, startSession } from "@/api/session";
import { LoginCard } from "@/shell/LoginPage";
import { Button, LinkButton } from "@/ui/Button";
import { Loading, Notice } from "@/ui/states";
import { roleName } from "@/views/team/AccessFields";

/** Shows whom a link logs in. Only the button consumes it, so that mail scanners cannot. */
export function LinkPage() {
  const link = useLocationProperty(() => location.hash.slice(1));
  const { data, error } = useQuery(
    () => postLogin<{ name: string; role: number }>("login-link", link),
    [link],
  );
  const action = useAction();
  const accept = async () => {
    await startSession({ link });
    navigate("/", { replace: true });
  };
  if (error) {
    return (
      <LoginCard title="Cannot use this link">
        <Notice tone="bad">{error}</Notice>
        <LinkButton href="/">Go to the dashboard</LinkButton>
      </LoginCard>
    );
  }
  return (
    <LoginCard title="Log in on this device">
      {data ? (
        <>
          <p>
            This link logs you in as <strong>{data.name}</strong>, with the{" "}
            {roleName(data.role).toLowerCase()} role.
          </p>
          <p class="muted">
            It works once, so open it in your usual browser and not in a private window. You stay
            logged in until you have been away for 90 days.
          </p>
          {sessionKey.value && (
            <Notice tone="warning">This replaces any earlier login of this browser.</Notice>
          )}
          {action.error && <Notice tone="bad">{action.error}</Notice>}
          <Button variant="primary" busy={action.busy} onClick={() => action.run(accept)}>
            Log in
          </Button>
        </>
      ) : (
        <Loading />
      )}
    </LoginCard>
  );
}
