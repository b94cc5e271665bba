// Empty, loading and error states.

import {
  CircleAlertIcon,
  CircleCheckIcon,
  CloudAlertIcon,
  InfoIcon,
  type LucideIcon,
  TriangleAlertIcon,
} from "lucide-preact";
import type { ComponentChildren } from "preact";
import type { Query } from "@/api/hooks";
import type { NodeError } from "@/generated";
import type { Remedy } from "@/model/advice";
import { plural } from "@/model/format";
import type { Tone } from "@/state/status";
import { Message } from "./text";

interface EmptyProps {
  icon: LucideIcon;
  title: string;
  action?: ComponentChildren;
  children?: ComponentChildren;
}

export function Empty({ icon: Icon, title, action, children }: EmptyProps) {
  return (
    <div class="empty">
      <Icon />
      <strong>{title}</strong>
      {children && <p>{typeof children === "string" ? <Message text={children} /> : children}</p>}
      {action}
    </div>
  );
}

export function Loading() {
  return (
    <div class="skeleton" role="status" aria-label="Loading">
      <span />
      <span />
      <span />
    </div>
  );
}

const NOTICE_ICONS = {
  good: CircleCheckIcon,
  busy: InfoIcon,
  neutral: InfoIcon,
  warning: TriangleAlertIcon,
  bad: CircleAlertIcon,
};

export function Notice({
  tone,
  title,
  remedies,
  shared,
  children,
}: {
  tone: Tone;
  title?: string;
  /** What `children` recommends, if it is a message from the API. */
  remedies?: Remedy[];
  /** Whether other messages have the same remedies. */
  shared?: boolean;
  children?: ComponentChildren;
}) {
  const Icon = NOTICE_ICONS[tone];
  return (
    <div class="notice" data-tone={tone} role={tone === "bad" ? "alert" : "status"}>
      <Icon />
      <div>
        {title && <strong>{title}</strong>}
        {typeof children === "string" ? (
          <Message text={children} remedies={remedies} shared={shared} />
        ) : (
          children
        )}
      </div>
    </div>
  );
}

/** Renders the data of a query, or its loading or error state. */
export function Loaded<T>({
  query: { data, error, remedies },
  children,
}: {
  query: Query<T>;
  children: (data: T) => ComponentChildren;
}) {
  if (data === undefined) {
    return error ? (
      <Empty icon={CloudAlertIcon} title="Cannot load this data">
        <Message text={error} remedies={remedies} />
      </Empty>
    ) : (
      <Loading />
    );
  }
  return (
    <>
      {error && (
        <Notice tone="warning" title="This data may be outdated" remedies={remedies}>
          {error}
        </Notice>
      )}
      {children(data)}
    </>
  );
}

/** Names the nodes whose share is missing from a cluster-wide response. */
export function MissingNodes({ errors }: { errors: NodeError[] }) {
  if (errors.length === 0) return null;
  const nodes =
    errors.length > 5
      ? plural(errors.length, "node")
      : errors.map((error) => error.nodeName).join(", ");
  return <p class="footnote">Excludes {nodes}, which did not respond.</p>;
}

interface NoticesProps {
  tone: Tone;
  messages: (string | undefined)[];
  /** The actions for the commands in the messages. */
  remedies?: Remedy[];
}

/** Shows a notice for each distinct, non-empty message. */
export function Notices({ tone, messages, remedies }: NoticesProps) {
  return [...new Set(messages)].filter(Boolean).map((message) => (
    <Notice key={message} tone={tone} remedies={remedies} shared>
      {message}
    </Notice>
  ));
}
