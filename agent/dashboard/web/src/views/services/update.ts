import type { CallOptions } from "@connectrpc/connect";
import { api } from "@/api/client";
import type { ServiceSpec } from "@/generated";

/** Changes the current spec of a service, and returns `confirmation` with any warnings. */
export async function updateService(
  service: string,
  confirmation: string,
  change: (spec: ServiceSpec) => void,
  consent?: CallOptions,
) {
  const { spec, meta } = (await api.control.getService({ service })).service ?? {};
  if (spec) change(spec);
  const { warnings } = await api.control.updateService(
    { service, version: meta?.version, spec },
    consent,
  );
  return [confirmation, ...warnings].join("\n");
}

/** Replaces the tasks of a service, or starts a run of a job. */
export function forceUpdate({ task }: ServiceSpec) {
  if (task) task.forceUpdate++;
}
