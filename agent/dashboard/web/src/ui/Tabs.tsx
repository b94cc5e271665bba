import { type ComponentChildren, Fragment } from "preact";
import { Link } from "wouter-preact";

interface TabsProps {
  /** URL of the first tab. The other tabs append their name in lower case. */
  base: string;
  /** Last URL segment of the selected tab. */
  selected?: string;
  /** Content by tab name. A tab whose content is `false` is not offered. */
  tabs: Record<string, ComponentChildren>;
}

export function Tabs({ base, selected, tabs }: TabsProps) {
  const names = Object.keys(tabs).filter((name) => tabs[name]);
  const current = names.find((name) => name.toLowerCase() === selected) ?? names[0];
  return (
    <>
      <nav class="tabs" aria-label="Sections">
        {names.map((name, index) => (
          <Link
            key={name}
            href={index === 0 ? base : `${base}/${name.toLowerCase()}`}
            aria-current={name === current && "page"}
          >
            {name}
          </Link>
        ))}
      </nav>
      <Fragment key={current}>{current && tabs[current]}</Fragment>
    </>
  );
}
