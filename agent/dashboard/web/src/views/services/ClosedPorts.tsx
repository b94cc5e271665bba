import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { Service } from "@/generated";
import { Notice } from "@/ui/states";

interface Props {
  /** Selects the ports of a stack or of one service. */
  of: { stack: string } | { service: string };
  services: readonly Service[];
}

/** Lists the published ports that a host's firewall closes, with the commands that open them. */
export function ClosedPorts(props: Props) {
  return props.services.some(({ spec }) => spec?.ports.length) ? <Listed {...props} /> : null;
}

function Listed({ of, services }: Props) {
  const { data } = useQuery(
    (options) => api.stacks.listClosedPorts(of, options),
    Object.values(of),
    {
      version: services.map(({ meta }) => meta?.version).join(),
      live: true,
    },
  );
  return data?.ports.map(({ service, port, description }) => (
    <Notice
      key={service + description}
      tone="warning"
      title={`Port ${port} of ${service} is closed`}
    >
      {description}
    </Notice>
  ));
}
