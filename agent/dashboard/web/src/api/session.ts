// Login state. A session needs both an HttpOnly cookie and a key in localStorage, because browsers
// send cookies to every port of a host, including ports that containers publish.

import { Code, ConnectError } from "@connectrpc/connect";
import { signal } from "@preact/signals";
import { describeDevice } from "@/model/device";
import { errorMessage, explainNetworkError } from "./errors";

const STORAGE_KEY = "shoal.session";
const OIDC_STORAGE_KEY = "shoal.oidc";
const LOGOUT_TIMEOUT_MS = 6000;

export const sessionKey = signal(localStorage.getItem(STORAGE_KEY));
/** Explains on the login page why the user is not logged in. */
export const loginProblem = signal("");
let loggingOut = false;

addEventListener("storage", ({ key }) => {
  if (key === null || key === STORAGE_KEY) sessionKey.value = localStorage.getItem(STORAGE_KEY);
});

async function request<T>(endpoint: string, init?: RequestInit): Promise<T> {
  const response = await fetch(`/api/${endpoint}`, init).catch((error) => {
    throw explainNetworkError(error);
  });
  if (response.ok) return response.json();
  const body = await response.json().catch(() => ({}));
  throw new Error(body.error ?? `the server responded with HTTP status ${response.status}`);
}

export function postLogin<T>(endpoint: string, body?: unknown): Promise<T> {
  const headers = { "content-type": "application/json" };
  return request(endpoint, { method: "POST", headers, body: JSON.stringify(body) });
}

/**
 * Returns "link" for `ctl dashboard` and "provider" if single sign-on is required, with the name of
 * the OIDC provider if there is one.
 */
export function fetchLoginOptions() {
  return request<{ method: "token" | "link" | "provider"; provider?: string }>("login");
}

export async function startSession(proof: { token: string } | { link: string } | { oidc: object }) {
  const device = describeDevice(navigator.userAgent);
  const { key } = await postLogin<{ key: string }>("login", { ...proof, device });
  localStorage.setItem(STORAGE_KEY, key);
  loginProblem.value = "";
  sessionKey.value = key;
}

export function reportLoginProblem(error: unknown) {
  loginProblem.value = errorMessage(error);
}

export async function goToProvider() {
  const { url, secret } = await postLogin<{ url: string; secret: string }>("login-oidc");
  localStorage.setItem(OIDC_STORAGE_KEY, JSON.stringify({ secret, returnTo: location.href }));
  location.assign(url);
}

async function returnFromProvider() {
  const response = Object.fromEntries(new URLSearchParams(location.search));
  const { secret, returnTo = "/" } = JSON.parse(localStorage.getItem(OIDC_STORAGE_KEY) ?? "{}");
  localStorage.removeItem(OIDC_STORAGE_KEY);
  history.replaceState(null, "", returnTo);
  if (!secret) throw new Error("This login was started in another browser. Log in again.");
  if (!response.code) {
    throw new Error(
      `The provider refused the login: ${response.error_description ?? response.error}`,
    );
  }
  await startSession({ oidc: { ...response, secret } });
}

/**
 * Logs in if the URL is the provider's callback or a link from `ctl dashboard`, and removes its
 * code from the browser history.
 */
export async function logInFromUrl() {
  if (location.pathname === "/login/callback")
    return returnFromProvider().catch(reportLoginProblem);
  const token = new URLSearchParams(location.hash.slice(1)).get("login");
  if (!token) return;
  history.replaceState(null, "", location.pathname + location.search);
  // On a manager, the code could be an attacker's API token, whose session would replace the user's.
  if (location.protocol !== "http:") return;
  await startSession({ token }).catch(reportLoginProblem);
}

/** Extends the cookie of an enrolled device. After a failure, the next visit tries again. */
export function renewCookie() {
  const headers = { "shoal-session-key": sessionKey.peek() ?? "" };
  fetch("/api/login-renew", { method: "POST", headers }).catch(() => {});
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
  localStorage.removeItem(STORAGE_KEY);
  sessionKey.value = null;
}

/** Returns to the login page if `error` says that the session with this key has ended. */
export function checkSession(key: string | null, error: unknown) {
  if (loggingOut || !key || key !== sessionKey.peek()) return;
  if (ConnectError.from(error).code !== Code.Unauthenticated) return;
  loginProblem.value ||= "Your session has ended. Log in again.";
  // The stored key stays. A manager that lags behind also rejects a valid session, and an invited
  // user has no other credential.
  sessionKey.value = null;
}
