// Explains the updates that are held, or have continued although their requests fail.

import { nameOf } from "@/model/objects";
import { describeTrial } from "@/model/traffic";
import type { LiveService } from "@/state/cluster";
import { Notices } from "@/ui/states";

export function TrafficNotices({ services }: { services: readonly LiveService[] }) {
  const messages = services.map((service) => {
    const trial = service.update && describeTrial(service.update);
    return trial && `${nameOf(service)}: ${trial}`;
  });
  return <Notices tone="warning" messages={messages} />;
}
