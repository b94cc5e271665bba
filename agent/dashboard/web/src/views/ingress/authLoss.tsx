import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { RouteFailure, type RouteStatus } from "@/generated";
import { Checkbox } from "@/ui/fields";
import { Notice } from "@/ui/states";

/** Returns the full name of a route's auth service, if it is in another stack. */
function foreignAuthService({ route, stack }: RouteStatus): string {
  const [, service, owner] =
    route?.forwardAuth?.url.match(/^https?:\/\/([^/:?]+)\.([^./:?]+)/) ?? [];
  return owner && owner !== stack ? `${owner}_${service}` : "";
}

/** Asks before stopping or removing `services` takes down the routes of other stacks. */
export function useAuthLoss(services: string[]) {
  const [accepted, setAccepted] = useState(false);
  const { data, error } = useQuery(
    async (options) =>
      services.length > 0 ? (await api.ingress.listRoutes({}, options)).routes : [],
    services,
  );
  const lost = (data ?? []).filter(
    (status) =>
      status.failure !== RouteFailure.AUTH_UNAVAILABLE &&
      !services.includes(status.service) &&
      services.includes(foreignAuthService(status)),
  );
  const isLoading = services.length > 0 && !data && !error;
  return {
    /** Whether the action must not be submitted yet. */
    blocks: isLoading || (lost.length > 0 && !accepted),
    question: lost.length > 0 && (
      <>
        <Notice tone="bad" title="Routes of other stacks lose their auth service and answer 503">
          {lost.map(({ url, service }) => (
            <div key={url}>
              {url} ({service})
            </div>
          ))}
        </Notice>
        <Checkbox
          label="Take these routes down"
          checked={accepted}
          onChange={() => setAccepted(!accepted)}
        />
      </>
    ),
  };
}
