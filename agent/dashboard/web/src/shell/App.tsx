import type { ComponentChildren } from "preact";
import { useEffect, useErrorBoundary, useLayoutEffect, useRef, useState } from "preact/hooks";
import { useLocation } from "wouter-preact";
import { errorMessage } from "@/api/errors";
import { useAbortableEffect } from "@/api/hooks";
import { renewCookie, sessionKey } from "@/api/session";
import { accessLosses, isEnrolled } from "@/state/user";
import { connection, watchCluster } from "@/state/watch";
import { Card } from "@/ui/Card";
import { DialogHost } from "@/ui/Dialog";
import { lazy } from "@/ui/lazy";
import { Loading, Notice } from "@/ui/states";
import { Toasts } from "@/ui/Toasts";
import { OverviewPage } from "@/views/overview/OverviewPage";
import { LoginPage } from "./LoginPage";
import { Sidebar } from "./Sidebar";
import { Topbar } from "./Topbar";

const loadRoutes = async () => (await import("./Routes")).Routes;
const Routes = lazy(loadRoutes);
const LinkPage = lazy(async () => (await import("@/views/login/LinkPage")).LinkPage);
const CtlPage = lazy(async () => (await import("@/views/login/CtlPage")).CtlPage);

export function App() {
  const [path] = useLocation();
  if (path === "/login/link") return <LinkPage />;
  if (!sessionKey.value) return <LoginPage />;
  if (path === "/login/ctl") return <CtlPage />;
  // A new shell has none of the data, forms, logs and terminals of the previous access.
  return <Shell key={`${sessionKey.value} ${accessLosses.value}`} />;
}

function Shell() {
  const [path] = useLocation();
  const [menuOpen, setMenuOpen] = useState(false);
  const main = useRef<HTMLElement>(null);
  const { loaded, lost } = connection.value;
  useEffect(() => {
    if (loaded && isEnrolled()) renewCookie();
  }, [loaded]);
  // Connects before the first paint, because the overview waits for the whole state.
  useLayoutEffect(() => {
    const controller = new AbortController();
    watchCluster(controller.signal);
    return () => controller.abort();
  }, []);
  // Loads the other pages before they are needed, so that they also open during an outage.
  useAbortableEffect((signal) => {
    // `Routes` reports a failure when it is rendered.
    const preload = () => loadRoutes().catch(() => {});
    if (path !== "/") preload();
    for (const type of ["pointermove", "keydown"])
      addEventListener(type, preload, { once: true, signal });
  }, []);

  useLayoutEffect(() => {
    setMenuOpen(false);
    scrollTo(0, 0);
    // Keeps the keyboard focus in the content if the followed link has disappeared.
    if (document.activeElement === document.body) main.current?.focus({ preventScroll: true });
  }, [path]);

  return (
    <div class="shell">
      <a class="skip-link visually-hidden" href="#content">
        Skip to content
      </a>
      <Sidebar open={menuOpen} onNavigate={() => setMenuOpen(false)} />
      <Topbar menuOpen={menuOpen} onToggleMenu={() => setMenuOpen(!menuOpen)} />
      <main id="content" class="column" ref={main} tabIndex={-1} data-stale={Boolean(lost)}>
        {loaded ? (
          <ErrorBoundary path={path}>{path === "/" ? <OverviewPage /> : <Routes />}</ErrorBoundary>
        ) : (
          <Card>
            <Loading />
          </Card>
        )}
      </main>
      <DialogHost />
      <Toasts />
    </div>
  );
}

function ErrorBoundary({ path, children }: { path: string; children: ComponentChildren }) {
  const [error, reset] = useErrorBoundary((cause) => reportError(cause));
  useEffect(reset, [path]);
  return error ? (
    <Notice tone="bad" title="Cannot display this page">
      {errorMessage(error)}
    </Notice>
  ) : (
    children
  );
}
