import { Link } from "wouter-preact";
import { graphColumns } from "@/model/graph";
import { nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import type { LiveService } from "@/state/cluster";
import { serviceStatus } from "@/state/status";
import { Card } from "@/ui/Card";
import { replicaCounts } from "@/views/services/ServiceTable";

const BOX = { width: 168, height: 56 };
const COLUMN_GAP = 72;
const ROW_GAP = 24;
const MARGIN = 16;

interface Position {
  left: number;
  top: number;
}

/** Returns an SVG path with an arrowhead. An edge that skips a column runs between the rows. */
function edgePath(from: Position, to: Position): string {
  const curve = (dy: number) => `c${COLUMN_GAP / 2},0 ${COLUMN_GAP / 2},${dy} ${COLUMN_GAP},${dy}`;
  const drop = to.top - from.top;
  const skipped = to.left - from.left - BOX.width - 2 * COLUMN_GAP;
  const lane = ((drop < 0 ? -1 : 1) * (BOX.height + ROW_GAP)) / 2;
  const line = skipped > 0 ? `${curve(lane)} h${skipped} ${curve(drop - lane)}` : curve(drop);
  return `M${from.left + BOX.width},${from.top + BOX.height / 2} ${line} m-6,-4 l6,4 l-6,4`;
}

export function DependencyGraph({ services }: { services: readonly LiveService[] }) {
  const dependencies = new Map(
    services.map((service) => [
      nameOf(service),
      service.spec?.dependsOn.map((dependency) => dependency.service) ?? [],
    ]),
  );
  const columns = graphColumns(dependencies);
  if (columns.length < 2) return null;

  const positions = new Map(
    columns.flatMap((names, column) =>
      names.map((name, row) => [
        name,
        {
          left: MARGIN + column * (BOX.width + COLUMN_GAP),
          top: MARGIN + row * (BOX.height + ROW_GAP),
        },
      ]),
    ),
  );
  const edges = [...dependencies].flatMap(([name, targets]) =>
    targets.flatMap((target) => {
      const [from, to] = [positions.get(name), positions.get(target)];
      return from && to ? { label: `${name} depends on ${target}`, path: edgePath(from, to) } : [];
    }),
  );
  const width = Math.max(...[...positions.values()].map(({ left }) => left)) + BOX.width + MARGIN;
  const height = Math.max(...[...positions.values()].map(({ top }) => top)) + BOX.height + MARGIN;

  return (
    <Card
      title="Dependencies"
      actions={<small>Arrows point to the services that start first</small>}
    >
      <div class="graph-viewport">
        <div class="graph" style={{ width }}>
          <svg
            width={width}
            height={height}
            role="img"
            aria-label={edges.map(({ label }) => label).join(", ")}
          >
            {edges.map(({ label, path }) => (
              <path key={label} d={path} />
            ))}
          </svg>
          {services.map((service) => {
            const { tone, label } = serviceStatus(service);
            return (
              <Link
                key={service.id}
                class="graph-node"
                data-tone={tone}
                href={paths.service(nameOf(service))}
                style={{ ...BOX, ...positions.get(nameOf(service)) }}
              >
                <strong>{service.shortName}</strong>
                <small>
                  {label} · {replicaCounts(service)}
                </small>
              </Link>
            );
          })}
        </div>
      </div>
    </Card>
  );
}
