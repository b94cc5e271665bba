import { CircleAlertIcon, CircleCheckIcon, TriangleAlertIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { Link } from "wouter-preact";
import { type Alert, AlertSeverity, type AlertSubject } from "@/generated";
import { capitalize } from "@/model/format";
import { paths } from "@/model/paths";
import { alertsAbout } from "@/state/cluster";
import { alertStatus } from "@/state/status";
import { Badge } from "@/ui/Badge";
import { Notice } from "@/ui/states";
import { Message, Time } from "@/ui/text";

function subjectPath(subject?: AlertSubject): string {
  switch (subject?.kind) {
    case "node":
      return paths.node(subject.name);
    case "stack":
      return paths.stack(subject.name);
    case "service":
      return paths.service(subject.name);
    case "volume":
      return paths.volume(subject.id);
    case "address":
    case "certificate":
      return "/ingress";
    default:
      return "/alerts";
  }
}

interface AlertListProps {
  alerts: readonly Alert[];
  limit?: number;
  actions?: (alert: Alert) => ComponentChildren;
}

/** Lists alerts, the most severe first. */
export function AlertList({ alerts, limit, actions }: AlertListProps) {
  return (
    <ul class="list">
      {alerts
        .toSorted((a, b) => b.severity - a.severity)
        .slice(0, limit)
        .map((alert) => (
          <li key={alert.id} data-tone={alertStatus(alert).tone}>
            {alert.severity === AlertSeverity.CRITICAL ? (
              <CircleAlertIcon role="img" aria-label="Critical" />
            ) : (
              <TriangleAlertIcon role="img" aria-label="Warning" />
            )}
            <div>
              <div class="row">
                <Link href={subjectPath(alert.subject)}>
                  {alertStatus(alert).label}: {alert.subject?.name}
                </Link>
                {alert.silenced && <Badge tone="neutral" label="Silenced" />}
                <small class="push-right">
                  <Time value={alert.meta?.createdAt} />
                </small>
                {actions?.(alert)}
              </div>
              <p>
                <Message text={capitalize(alert.summary)} />
              </p>
              {alert.detail && (
                <p>
                  <Message text={alert.detail} />
                </p>
              )}
              <p class="muted">
                <Message text={alert.nextStep} remedies={alert.remedies} />
              </p>
            </div>
          </li>
        ))}
      {alerts.length === 0 && (
        <li class="muted" data-tone="good">
          <CircleCheckIcon />
          No active alerts
        </li>
      )}
    </ul>
  );
}

/** Shows the alerts about one object on its page. */
export function AlertNotices({ id }: { id: string }) {
  return alertsAbout(id).map((alert) => (
    <Notice key={alert.id} tone={alertStatus(alert).tone} title={capitalize(alert.summary)}>
      {alert.detail && (
        <p>
          <Message text={alert.detail} />
        </p>
      )}
      <p>
        <Message text={alert.nextStep} remedies={alert.remedies} />
      </p>
    </Notice>
  ));
}
