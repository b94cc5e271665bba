// Explains the updates that are held, or have continued although their requests fail.

import { nameOf } from "@/model/objects";
import type { LiveService } from "@/state/cluster";
import { Notices } from "@/ui/states";

export function TrafficNotices({ services }: { services: readonly LiveService[] }) {
  const messages = services.map((service) => {
    const trial = service.health?.trial;
    return trial && `${nameOf(service)}: ${trial}`;
  });
  return <Notices tone="warning" messages={messages} />;
}
