import { DownloadIcon, StethoscopeIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { RouteStatus } from "@/generated";
import { cluster } from "@/state/cluster";
import { canManage, isLimitedViewer } from "@/state/user";
import { Button } from "@/ui/Button";
import { DialogButton } from "@/ui/Dialog";
import { saveText } from "@/ui/download";
import { useUrlState } from "@/ui/fields";
import { lazy } from "@/ui/lazy";
import { lazyDialog } from "@/ui/lazyDialog";

const MaintenanceDialog = lazyDialog(
  async () => (await import("./MaintenanceDialog")).MaintenanceDialog,
);
const RouteCheckDialog = lazyDialog(async () => (await import("./RouteCheck")).RouteCheckDialog);
const RouteCheckCard = lazy(async () => (await import("./RouteCheck")).RouteCheckCard);

export function RouteActions({ status }: { status: RouteStatus }) {
  return (
    <div class="row">
      {!isLimitedViewer() && (
        <DialogButton variant="quiet" dialog={<RouteCheckDialog url={status.url} />}>
          Check
        </DialogButton>
      )}
      {status.stack && canManage(status.stack) && (
        <DialogButton variant="quiet" dialog={<MaintenanceDialog status={status} />}>
          Maintenance
        </DialogButton>
      )}
    </div>
  );
}

/** Shows the check that `?check=HOST` requests. */
export function RequestedRouteCheck() {
  const [url, setUrl] = useUrlState("check");
  const host = url.replace(/^https?:\/\//, "").replace(/[/:?].*/s, "");
  const routes = url ? cluster.services.list.flatMap(({ spec }) => spec?.routes ?? []) : [];
  // A link from elsewhere must not make a manager request an address of its choice.
  const checked = routes.find((route) => [route.host, route.host + route.path].includes(url));
  // The key repeats the check after a change of the port.
  if (checked) return <RouteCheckCard key={checked.port} url={url} onClose={() => setUrl("")} />;
  return (
    host && (
      <div class="row">
        <DialogButton icon={StethoscopeIcon} dialog={<RouteCheckDialog url={url} />}>
          Check {host}
        </DialogButton>
      </div>
    )
  );
}

/** Offers the root certificate of the internal CA, which exists once a route has used it. */
export function InternalCaButton() {
  const query = useQuery((options) => api.ingress.getIngress({}, options), [], { live: true });
  const pem = query.data?.internalCaPem;
  return (
    pem && (
      <Button icon={DownloadIcon} onClick={() => saveText("shoal-ca.crt", pem)}>
        Download internal CA
      </Button>
    )
  );
}
