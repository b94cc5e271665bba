// Links the leader's findings, which `ctl status` prints too, to the pages that fix them.

import { ProtectionArea, type ProtectionFinding } from "@/generated";
import { paths } from "./paths";

export function pageOf({ area, volumeId }: Pick<ProtectionFinding, "area" | "volumeId">): string {
  if (volumeId) return paths.volume(volumeId);
  return area === ProtectionArea.NOTIFIERS ? "/alerts" : "/backups";
}
