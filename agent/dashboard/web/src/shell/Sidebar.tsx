import { Link, useLocation } from "wouter-preact";
import { cluster } from "@/state/cluster";
import { alertStatus, byUrgency } from "@/state/status";
import { Badge } from "@/ui/Badge";
import { navigationSections } from "./navigation";

const PARENT_SECTIONS: Record<string, string> = { "/deploy": "/stacks", "/tasks": "/services" };

export function Sidebar({ open, onNavigate }: { open: boolean; onNavigate: () => void }) {
  const [path] = useLocation();
  const root = `/${path.split("/")[1]}`;
  const section = PARENT_SECTIONS[root] ?? root;
  return (
    <div class="sidebar" data-open={open}>
      <nav aria-label="Main">
        <div class="brand">Shoal</div>
        {Object.entries(navigationSections()).map(([title, destinations]) => (
          <div key={title}>
            <small>{title}</small>
            {destinations.map(({ label, href, icon: Icon }) => (
              <Link
                key={href}
                class="nav-link"
                href={href}
                onClick={onNavigate}
                aria-current={href === section && "page"}
              >
                <Icon />
                {label}
                {href === "/alerts" && <AlertCount />}
              </Link>
            ))}
          </div>
        ))}
        <small class="sidebar-footer">
          <a href="/assets/licenses.txt">Open source licenses</a>
        </small>
      </nav>
    </div>
  );
}

function AlertCount() {
  const statuses = cluster.alerts.list.map(alertStatus).sort(byUrgency);
  return statuses[0] && <Badge tone={statuses[0].tone} label={String(statuses.length)} />;
}
