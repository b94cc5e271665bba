// Login state. A session needs both an HttpOnly cookie and a key in localStorage, because browsers
// send cookies to every port of a host, including ports that containers publish.

import { Code, ConnectError } from "@connectrpc/connect";
import { signal } from "@preact/signals";
import { errorMessage } from "./errors";

const STORAGE_KEY = "shoal.session";
const LOGOUT_TIMEOUT_MS = 6000;

export type LoginMethod = "token" | "link";

export const sessionKey = signal(localStorage.getItem(STORAGE_KEY));
/** Explains on the login page why the user is not logged in. */
export const loginProblem = signal("");
let loggingOut = false;

addEventListener("storage", () => {
  sessionKey.value = localStorage.getItem(STORAGE_KEY);
});

async function requestLogin<T>(init?: RequestInit): Promise<T> {
  const response = await fetch("/api/login", init);
  if (response.ok) return response.json();
  const body = await response.json().catch(() => ({}));
  throw new Error(body.error ?? `the server responded with HTTP status ${response.status}`);
}

export async function fetchLoginMethod(): Promise<LoginMethod> {
  return (await requestLogin<{ method: LoginMethod }>()).method;
}

/** Starts a session with an API token or the code of a login link. */
export async function logIn(token: string) {
  try {
    const { key } = await requestLogin<{ key: string }>({
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ token }),
    });
    localStorage.setItem(STORAGE_KEY, key);
    loginProblem.value = "";
    sessionKey.value = key;
  } catch (error) {
    loginProblem.value = errorMessage(error);
  }
}

/** Logs in if the URL is a login link, and removes its code from the browser history. */
export async function redeemLoginLink() {
  const code = new URLSearchParams(location.hash.slice(1)).get("login");
  if (!code) return;
  history.replaceState(null, "", location.pathname + location.search);
  await logIn(code);
}

function forgetSession() {
  localStorage.removeItem(STORAGE_KEY);
  sessionKey.value = null;
}

export async function logOut() {
  loggingOut = true;
  const headers = { "shoal-session-key": sessionKey.value ?? "" };
  // The browser forgets the session in any case, but a stolen copy would still work.
  const problem = await fetch("/api/logout", {
    method: "POST",
    headers,
    signal: AbortSignal.timeout(LOGOUT_TIMEOUT_MS),
  })
    .then(async (response) => (response.ok ? "" : (await response.json()).error))
    .catch(() => "the server did not respond, so the session may last until it expires");
  loggingOut = false;
  loginProblem.value = problem ? `The logout is incomplete: ${problem}` : "";
  forgetSession();
}

/** Returns to the login page if `error` says that the session with this key has ended. */
export function checkSession(key: string | null, error: unknown) {
  if (loggingOut || !key || key !== sessionKey.peek()) return;
  if (ConnectError.from(error).code !== Code.Unauthenticated) return;
  loginProblem.value ||= "Your session has ended. Log in again.";
  forgetSession();
}
