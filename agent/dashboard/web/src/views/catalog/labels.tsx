import { type TemplateEntry, TemplateLabel } from "@/generated";
import type { Status } from "@/state/status";
import { Badge } from "@/ui/Badge";

const LABELS: Partial<Record<TemplateLabel, Status>> = {
  [TemplateLabel.DOCKER_SOCKET]: { tone: "warning", label: "Docker socket" },
  [TemplateLabel.LITERAL_PASSWORD]: { tone: "warning", label: "Public password" },
  [TemplateLabel.HOST_ACCESS]: { tone: "warning", label: "Host access" },
  [TemplateLabel.PUBLISHED_PORTS]: { tone: "neutral", label: "Publishes ports" },
  [TemplateLabel.UNPINNED_IMAGE]: { tone: "neutral", label: "Unpinned image" },
};

/** Shows what the user should know before choosing a template. */
export function TemplateLabels({ template }: { template: TemplateEntry }) {
  const badges = template.labels.flatMap((label) => LABELS[label] ?? []);
  if (template.unavailableReason) badges.unshift({ tone: "bad", label: "Unavailable" });
  if (badges.length === 0) return null;
  return (
    <span class="tags">
      {badges.map((badge) => (
        <Badge key={badge.label} {...badge} />
      ))}
    </span>
  );
}
