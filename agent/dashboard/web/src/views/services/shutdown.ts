import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { Consequence } from "@/generated";

interface Shutdown {
  stacks?: string[];
  services?: string[];
  remove?: boolean;
}

/**
 * Returns the consequences of stopping or removing stacks and services. Returns none while they are
 * unknown, which is safe because the change itself is refused without consent.
 */
export function useShutdownPlan({ stacks = [], services = [], remove }: Shutdown): Consequence[] {
  const hasTargets = stacks.length + services.length > 0;
  const { data } = useQuery(
    async (options) =>
      hasTargets ? api.stacks.planShutdown({ stacks, services, remove }, options) : undefined,
    [stacks.join(), services.join(), String(remove)],
  );
  return data?.consequences ?? [];
}
