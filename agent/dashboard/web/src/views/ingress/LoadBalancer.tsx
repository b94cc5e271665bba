import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { Properties, Property } from "@/ui/Card";

/** The settings for load balancers in front of the nodes, if any is trusted. */
export function LoadBalancer() {
  const settings = useQuery((options) => api.ingress.getIngress({}, options), []).data?.settings;
  if (!settings?.trustedProxies.length) return null;
  return (
    <Properties>
      <Property name="Trusted proxies">{settings.trustedProxies.join(", ")}</Property>
      <Property name="PROXY protocol">{settings.proxyProtocol ? "Accepted" : "Off"}</Property>
      <Property name="Health path">
        <code>/.well-known/shoal/health</code>
      </Property>
    </Properties>
  );
}
