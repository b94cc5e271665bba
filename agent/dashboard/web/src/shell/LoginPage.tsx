import type { ComponentChildren, JSX } from "preact";
import { useAction, useQuery } from "@/api/hooks";
import {
  fetchLoginOptions,
  goToProvider,
  loginProblem,
  reportLoginProblem,
  startSession,
} from "@/api/session";
import { Button } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { InputField } from "@/ui/fields";
import { Page } from "@/ui/Page";
import { Loaded, Notice } from "@/ui/states";
import { Toasts } from "@/ui/Toasts";

export function LoginCard({ title, children }: { title: string; children: ComponentChildren }) {
  return (
    <main class="login">
      <div class="brand">Shoal</div>
      <Card padded>
        <Page title={title}>{children}</Page>
      </Card>
      <Toasts />
    </main>
  );
}

export function LoginPage() {
  const options = useQuery(fetchLoginOptions, []);
  return (
    <LoginCard title="Log in">
      {loginProblem.value && <Notice tone="bad">{loginProblem.value}</Notice>}
      <Loaded query={options}>
        {({ method, provider }) =>
          method === "link" ? (
            <LinkInstructions />
          ) : method === "provider" && provider ? (
            <ProviderButton name={provider} />
          ) : (
            <>
              {provider && <ProviderButton name={provider} />}
              <p class="muted">
                If you were invited, open your link. You can get a new link from an admin, or from
                the Account page on another device.
              </p>
              <TokenForm primary={!provider} />
            </>
          )
        }
      </Loaded>
    </LoginCard>
  );
}

function ProviderButton({ name }: { name: string }) {
  const { busy, run } = useAction();
  return (
    <Button
      variant="primary"
      busy={busy}
      onClick={() => run(() => goToProvider().catch(reportLoginProblem))}
    >
      Log in with {name}
    </Button>
  );
}

function TokenForm({ primary }: { primary: boolean }) {
  const { busy, run } = useAction();
  const submit = (event: JSX.TargetedSubmitEvent<HTMLFormElement>) => {
    event.preventDefault();
    const token = String(new FormData(event.currentTarget).get("token"));
    run(() => startSession({ token: token.trim() }).catch(reportLoginProblem));
  };
  return (
    <form class="column" onSubmit={submit}>
      <InputField
        label="API token"
        name="token"
        type="password"
        autocomplete="current-password"
        required
        autofocus={primary}
      />
      <Button type="submit" variant={primary ? "primary" : undefined} busy={busy}>
        Log in
      </Button>
    </form>
  );
}

function LinkInstructions() {
  return (
    <>
      <p class="muted">
        Each login link works once. Run this command and open the link that it prints:
      </p>
      <pre class="code-block">ctl dashboard</pre>
    </>
  );
}
