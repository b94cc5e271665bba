import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { EncryptionMode } from "@/generated";
import { Badge } from "@/ui/Badge";
import { Properties, Property } from "@/ui/Card";
import { Notices } from "@/ui/states";

const BADGES = {
  [EncryptionMode.OFF]: { tone: "neutral", label: "Not encrypted" },
  [EncryptionMode.VERIFYING]: { tone: "busy", label: "Verifying handshakes" },
  [EncryptionMode.ON]: { tone: "good", label: "Encrypted" },
} as const;

/**
 * Shows whether traffic between nodes is encrypted, which nodes hold up a change, and whether
 * containers can reach cloud metadata services.
 */
export function Encryption() {
  const { data } = useQuery((options) => api.control.getCluster({}, options), [], { live: true });
  const blockers = [...(data?.encryption?.failures ?? []), ...(data?.encryptionBlockers ?? [])];
  return (
    <>
      <Notices
        tone="warning"
        messages={blockers.map(({ node, reason }) => `Encryption on ${node}: ${reason}`)}
      />
      <Properties>
        <Property name="Traffic between nodes">
          {data?.encryption && <Badge {...BADGES[data.encryption.mode]} />}
        </Property>
        <Property name="Cloud metadata">
          {data?.spec && (data.spec.blockCloudMetadata ? "Blocked" : "Allowed")}
        </Property>
      </Properties>
    </>
  );
}
