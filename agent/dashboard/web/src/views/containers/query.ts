import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { sortedBy } from "@/model/objects";
import { usageInterval } from "@/views/usage/polling";

/** Lists the containers that belong to no service, on one node or on all nodes. */
export function useStandaloneContainers(node = "*", enabled = true) {
  return useQuery(
    async (options) => {
      if (!enabled) return { containers: [], nodeErrors: [] };
      const response = await api.containers.listContainers({ all: true, node }, options);
      const standalone = response.containers.filter(({ taskId }) => !taskId);
      return { ...response, containers: sortedBy(standalone, ({ name }) => name) };
    },
    [node, Number(enabled)],
    { intervalMs: usageInterval() },
  );
}
