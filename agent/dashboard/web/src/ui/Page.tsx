import { ChevronRightIcon, SearchXIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { Link } from "wouter-preact";
import type { Status } from "@/state/status";
import { Badge } from "./Badge";
import { LinkButton } from "./Button";
import { Card } from "./Card";
import { Empty } from "./states";

interface PageProps {
  title: string;
  description?: string;
  parent?: { label: string; href: string };
  status?: Status;
  actions?: ComponentChildren;
  children: ComponentChildren;
}

export function Page({ title, description, parent, status, actions, children }: PageProps) {
  useEffect(() => {
    document.title = `${title} · Shoal`;
  }, [title]);

  return (
    <>
      <header class="page-header">
        <div>
          <div class="row">
            {parent && (
              <>
                <Link class="page-parent" href={parent.href}>
                  {parent.label}
                </Link>
                <ChevronRightIcon class="muted" />
              </>
            )}
            <h1>{title}</h1>
            {status && <Badge {...status} />}
          </div>
          {description && <p class="muted">{description}</p>}
        </div>
        {actions && <div class="row">{actions}</div>}
      </header>
      {children}
    </>
  );
}

export function NotFound({ what }: { what: string }) {
  return (
    <Page title="Not found">
      <Card>
        <Empty
          icon={SearchXIcon}
          title={`${what} does not exist`}
          action={<LinkButton href="/">Go to the overview</LinkButton>}
        >
          It may have been removed, or your role may not have access to it.
        </Empty>
      </Card>
    </Page>
  );
}
