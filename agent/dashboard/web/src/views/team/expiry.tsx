import { type Timestamp, timestampMs } from "@bufbuild/protobuf/wkt";
import { now } from "@/state/page";
import { Badge } from "@/ui/Badge";
import { Time } from "@/ui/text";

const SECONDS_PER_DAY = 86_400;

/** Converts the value of a field for days. An empty field gives no lifetime. */
export function readLifetime(days: string) {
  return Number(days) ? { seconds: BigInt(Number(days) * SECONDS_PER_DAY) } : undefined;
}

/** Returns the value of a field for days that stands for `expiresAt`, rounded up. */
export function remainingDays(expiresAt?: Timestamp): string {
  if (!expiresAt) return "";
  const seconds = Math.max(timestampMs(expiresAt) - Date.now(), 0) / 1000;
  return String(Math.ceil(seconds / SECONDS_PER_DAY));
}

/** Shows when the access of a token or a user ends. */
export function expiry({ expiresAt }: { expiresAt?: Timestamp }) {
  if (!expiresAt) return "Never";
  return timestampMs(expiresAt) < now.value ? (
    <Badge tone="neutral" label="Expired" />
  ) : (
    <Time value={expiresAt} />
  );
}
