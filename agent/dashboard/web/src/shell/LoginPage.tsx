import type { JSX } from "preact";
import { useAction, useQuery } from "@/api/hooks";
import { fetchLoginMethod, logIn, loginProblem } from "@/api/session";
import { Button } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { InputField } from "@/ui/fields";
import { Page } from "@/ui/Page";
import { Loaded, Notice } from "@/ui/states";

export function LoginPage() {
  const method = useQuery(fetchLoginMethod, []);
  return (
    <main class="login">
      <div class="brand">Shoal</div>
      <Card padded>
        <Page title="Log in">
          {loginProblem.value && <Notice tone="bad">{loginProblem.value}</Notice>}
          <Loaded query={method}>
            {(name) => (name === "token" ? <TokenForm /> : <LinkInstructions />)}
          </Loaded>
        </Page>
      </Card>
    </main>
  );
}

function TokenForm() {
  const { busy, run } = useAction();
  const submit = (event: JSX.TargetedSubmitEvent<HTMLFormElement>) => {
    event.preventDefault();
    const token = String(new FormData(event.currentTarget).get("token"));
    run(() => logIn(token.trim()));
  };
  return (
    <form class="column" onSubmit={submit}>
      <InputField
        label="API token"
        name="token"
        type="password"
        autocomplete="current-password"
        required
        autofocus
      />
      <Button type="submit" variant="primary" busy={busy}>
        Log in
      </Button>
      <small>
        An admin can create a token with <code>ctl token create</code>
      </small>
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
