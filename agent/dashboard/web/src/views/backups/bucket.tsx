import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { BucketProtection } from "@/generated";

const LABELS: Record<BucketProtection, string> = {
  [BucketProtection.UNSPECIFIED]: "Unknown",
  [BucketProtection.NONE]: "Neither locked nor versioned; any node can destroy the backups",
  [BucketProtection.VERSIONED]: "Versioned",
  [BucketProtection.LOCKED]: "Locked",
};

/** Asks the S3 server once for each location and key, and not with every poll of the policy. */
export function BucketProtectionText({ location, keyId }: { location: string; keyId: string }) {
  const query = useQuery(
    (options) => api.backupPolicies.getBackupPolicy({ inspectBucket: true }, options),
    [location, keyId],
  );
  const bucket = query.data?.coverage?.bucket;
  if (!bucket) return <>{query.data || query.error ? "Unknown" : "Checking…"}</>;
  return <>{LABELS[bucket.protection] + (bucket.detail && ` (${bucket.detail})`)}</>;
}
