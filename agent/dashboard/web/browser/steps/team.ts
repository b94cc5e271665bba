import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { createToken, ctl, setting } from "../cluster.ts";
import { Dashboard, type Steps } from "../dashboard.ts";
import { CLIENT_SECRET, startProvider } from "../oidc.ts";

const GROUPS = { cat: ["shop team"], eve: ["sales"] };

let link: string;
let provider: Awaited<ReturnType<typeof startProvider>>;

/** Opens `url` in a browser without cookies, as another device would. */
async function onDevice(ui: Dashboard, url: string, work: (device: Dashboard) => Promise<unknown>) {
  const device = await Dashboard.open(ui.page.context().browser() ?? assert.fail(), url);
  // The provider's pages import a web font.
  await device.page.route(/^https:\/\/[^/]*\.com\//, (route) => route.abort());
  await device.run({ [`  at ${url.split("#")[0]}`]: work });
  await device.page.context().close();
}

async function takeLink(ui: Dashboard) {
  const url = await ui.dialog.locator("pre").innerText();
  await ui.confirm("Done");
  return url;
}

function act(ui: Dashboard, row: string, name: string) {
  return ui.row(row).getByRole("button", { name, exact: true }).click();
}

/** Runs `ctl context login`. `authorize` returns the code to paste, if any. */
async function logInCtl(ui: Dashboard, context: string, authorize: () => Promise<string>) {
  const login = spawn(setting("TEST_CTL"), ["context", "login", context, setting("TEST_URL")], {
    stdio: ["pipe", "pipe", "inherit"],
    timeout: 120_000,
  });
  try {
    const exited = once(login, "exit");
    const [url] = await once(createInterface(login.stdout), "line", {
      signal: AbortSignal.timeout(60_000),
    });
    await ui.page.goto(url);
    const code = await authorize();
    if (code) login.stdin.write(`${code}\n`);
    assert.equal((await exited)[0], 0);
  } finally {
    login.kill();
  }
  await ui.page.goto(setting("TEST_URL"));
}

const whoAmI = (context: string) => ctl("--context", context, "token", "whoami");

async function logInAtProvider(ui: Dashboard, name: string) {
  await ui.button("Log in with Example ID").click();
  await ui.page.fill("[name=login]", name);
  await ui.page.fill("[name=password]", "any");
  await ui.button("Sign-in").click();
  await ui.button("Continue").click();
}

export const steps: Steps = {
  "invite a teammate": async (ui) => {
    await ui.link("Team").click();
    await ui.button("Invite").click();
    await ui.field("Name").fill("ann");
    await ui.field("Role").selectOption("Deployer");
    await ui.field("Stacks").fill("shop");
    await ui.field("No stack is named shop. Give access in advance.").check();
    await ui.capture("invite");
    await ui.confirm("Create link");
    await ui.capture("invite-link");
    link = await takeLink(ui);
    await onDevice(ui, link, (scanner) => scanner.sees("logs you in as ann"));
    await ui.sees("Link not used yet", ui.row("ann"));
  },

  "enroll devices, edit the role and end sessions": (ui) =>
    onDevice(ui, link, async (ann) => {
      await ann.sees("logs you in as ann");
      await ann.capture("login-link");
      await ann.button("Log in").click();
      await ann.sees("ann · Deployer");
      await logInCtl(ann, "ann", async () => {
        await ann.sees("will act as ann");
        await ann.capture("login-ctl");
        await ann.button("Authorize").click();
        await ann.sees("ctl has received your login");
        return "";
      });
      await ann.link("Account").click();
      await ann.sees("ctl on");
      await ann.capture("account");
      await ann.button("Add a device").click();
      await ann.confirm("Create link");
      const second = await takeLink(ann);
      await onDevice(ui, `${setting("TEST_URL")}/stacks`, async (phone) => {
        await phone.page.goto(link);
        await phone.sees("has been used");
        await phone.page.goto(second);
        await phone.button("Log in").click();
        await phone.sees("ann · Deployer");
        await phone.button("Log out").click();
        await phone.sees("you need a new link", phone.dialog);
        await phone.confirm("Log out");
      });

      await act(ui, "ann", "Edit");
      await ui.field("Grants").fill("domain=shop.lan\nport=8080");
      await ui.confirm("Save");
      await ann.sees("domain=shop.lan, port=8080");
      assert.match(await whoAmI("ann"), /user:ann.*port=8080/s);

      await ui.link("Sessions").click();
      await ui.sees("ctl on");
      await ui.capture("team-sessions");
      await act(ui, "ctl on", "End");
      await ui.capture("end-session");
      await ui.field("End all sessions of ann").check();
      await ui.confirm("End session");
      await ann.sees("Your session has ended");
      await assert.rejects(whoAmI("ann"), /ctl context login/);
    }),

  "save an untouched expiry": async (ui) => {
    const name = "bartholomew.featherstonehaugh@engineering.example.test";
    await ui.visit("/team");
    await ui.button("Invite").click();
    await ui.field("Name").fill(name);
    await ui.field("Role").selectOption("Deployer");
    await ui.field("Stacks").fill("preview-*");
    await ui.field("Grants").fill("domain=*.shop.example.test");
    await ui.field("Days until their access ends").fill("7");
    await ui.confirm("Create link");
    await ui.button("Done").click();
    await ui.sees("in 7 days", ui.row(name));
    await ui.capture("team-users");
    await act(ui, name, "Expiry");
    await ui.confirm("Save");
    await ui.sees("is unchanged");
    await ui.sees("in 7 days", ui.row(name));
    await ctl("user", "rm", name);
  },

  "edit the role of a token": async (ui) => {
    await createToken("pipeline", "deployer");
    await ui.link("Tokens").click();
    await act(ui, "pipeline", "Edit");
    await ui.field("Role").selectOption("Viewer");
    await ui.confirm("Save");
    await ui.sees("Viewer", ui.row("pipeline"));
  },

  "connect a provider": async (ui) => {
    provider = await startProvider(setting("TEST_URL"), GROUPS);
    await ui.visit("/team/sso");
    await ui.sees("needs a domain");
    await ctl("cluster", "update", "--dashboard-url", setting("TEST_URL"));
    await ui.button("Connect a provider").click();
    await ui.field("Issuer URL").fill(provider.issuer);
    await ui.field("Client ID").fill("shoal");
    await ui.field("Client secret").fill(CLIENT_SECRET);
    await ui.field("Required claims").fill("groups=ops");
    await ui.field("Role").selectOption("Admin");
    await ui.capture("sso-connect");
    await ui.button("Save").click();
    await ui.sees("invalid peer certificate", ui.dialog);
    await ui.dialog.getByText("More options").click();
    await ui.field("Name on the login button").fill("Example ID");
    await ui.field("CA certificates").fill(provider.ca);
    await ui.confirm("Save");
    await ui.button("Add rule").click();
    await ui.field("Required claims").fill("groups=shop team\nemail=*@example.com");
    await ui.field("Role").selectOption("Deployer");
    await ui.field("Stacks").fill("shop");
    await ui.field("No stack is named shop. Give access in advance.").check();
    await ui.confirm("Save");
    await ui.sees("groups=shop team");
    await ui.capture("team-sso");
  },

  "refuse a user without a rule, and a forged callback": (ui) =>
    onDevice(ui, setting("TEST_URL"), async (eve) => {
      await eve.page.goto(
        `${setting("TEST_OTHER_URL")}/#login=${await createToken("bait", "viewer")}`,
      );
      await eve.button("Log in with Example ID").click();
      await eve.sees(`open ${setting("TEST_URL")}`);
      await eve.page.goto(setting("TEST_URL"));
      await eve.button("Log in with Example ID").click();
      await eve.button("Sign-in").waitFor();
      await eve.page.goto(`${setting("TEST_URL")}/login/callback?code=a&state=b`);
      await eve.sees("started in another browser");
      await logInAtProvider(eve, "eve");
      await eve.sees("groups=sales");
      await eve.capture("login-sso");
    }),

  "log in through the provider, and change the rules while it is down": (ui) =>
    onDevice(ui, setting("TEST_URL"), async (cat) => {
      // As behind a load balancer, the callback reaches another manager.
      let callbacks = 0;
      await cat.page.route("**/api/login", async (route) => {
        if (route.request().method() !== "POST") return route.continue();
        callbacks++;
        const { host, origin } = new URL(setting("TEST_URL"));
        const request = {
          headers: { host, origin },
          data: route.request().postData(),
          ignoreHTTPSErrors: true,
        };
        const send = () => cat.page.request.post(`${setting("TEST_OTHER_URL")}/api/login`, request);
        const response = await send();
        assert.match(await (await send()).text(), /invalid_grant/);
        await route.fulfill({ response });
      });
      await logInCtl(cat, "cat", async () => {
        await logInAtProvider(cat, "cat");
        await cat.field("ctl runs on another machine").check();
        await cat.button("Authorize").click();
        return cat.page.locator("pre").innerText();
      });
      assert.equal(callbacks, 1);
      await cat.sees("cat@example.com · Deployer");
      await ui.link("Users").click();
      await ui.sees("2 sessions", ui.row("cat@"));
      await ui.capture("team");

      provider.stop();
      await ui.link("SSO").click();
      await act(ui, "shop team", "Edit");
      await ui.field("Role").selectOption("Viewer");
      await ui.confirm("Save");
      await ui.sees("cat@example.com gets the viewer role", ui.dialog);
      await ui.capture("sso-review");
      await ui.confirm("Apply");
      await cat.sees("cat@example.com · Viewer");
      assert.match(await whoAmI("cat"), /viewer/);

      await assert.rejects(ctl("oidc", "rm-rule", "2"), /logged out:\s+cat@example.com/);
      await ctl("oidc", "rm-rule", "2", "--force");
      await cat.sees("Your session has ended");
      await cat.page.unroute("**/api/login");
      await cat.button("Log in with Example ID").click();
      await cat.sees("cannot reach the login provider");
      await cat.logIn(await createToken("spare", "viewer"));
    }),

  "disconnect the provider and remove a user": async (ui) => {
    await ui.row("shop team").waitFor({ state: "detached" });
    await ui.button("Disconnect").click();
    await ui.confirm("Disconnect");
    await ui.sees("Single sign-on is off");
    await ui.link("Users").click();
    await act(ui, "ann", "Remove");
    await ui.confirm("Remove");
    await ui.sees("No users yet");
  },
};
