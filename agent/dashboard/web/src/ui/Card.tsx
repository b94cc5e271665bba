import type { ComponentChildren } from "preact";

interface CardProps {
  title?: string;
  actions?: ComponentChildren;
  /** Adds a margin around the content. Tables and lists have their own. */
  padded?: boolean;
  children: ComponentChildren;
}

export function Card({ title, actions, padded, children }: CardProps) {
  return (
    <section class="card" aria-label={title}>
      {title && (
        <header>
          <h2>{title}</h2>
          {actions}
        </header>
      )}
      {padded ? <div class="card-body">{children}</div> : children}
    </section>
  );
}

/** A grid of `Property` items, or one item per row if `stacked`. */
export function Properties({
  stacked,
  children,
}: {
  stacked?: boolean;
  children: ComponentChildren;
}) {
  return (
    <dl class="card properties" data-stacked={stacked}>
      {children}
    </dl>
  );
}

export function Property({ name, children }: { name: string; children: ComponentChildren }) {
  return (
    <div>
      <dt>{name}</dt>
      <dd>{children}</dd>
    </div>
  );
}
