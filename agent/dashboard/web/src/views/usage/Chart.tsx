import { useEffect, useMemo, useRef } from "preact/hooks";
import uPlot from "uplot";
import { Link, useLocation } from "wouter-preact";
import type { ChartSpec } from "@/model/charts";
import {
  currentInterval,
  highest,
  type Interval,
  intervalAt,
  type Period,
  stepColumns,
} from "@/model/intervals";
import type { TimelineEntry } from "@/model/timeline";
import { theme } from "@/state/page";
import { drawMarks } from "./marks";
import { CHART_HEIGHT, measuresOf, plotOptions } from "./plotOptions";

/** Distance in pixels within which the pointer selects a spike. */
const SNAP_DISTANCE = 4;

export interface ChartProps {
  spec: ChartSpec;
  period: Period;
  intervals: readonly Interval[];
  timeline?: readonly TimelineEntry[];
  /** The interval under the pointer, on any chart of the page. */
  hovered?: Interval;
  onHover: (interval?: Interval) => void;
  /** Returns the page that a click on an interval opens. */
  linkOf?: (spec: ChartSpec, interval: Interval) => string;
}

/** A time series chart. Its legend shows the present values, or the values under the pointer. */
export function Chart(props: ChartProps) {
  const { spec, period, intervals, timeline, hovered, onHover, linkOf } = props;
  const container = useRef<HTMLDivElement>(null);
  const [, navigate] = useLocation();
  const { measure } = spec.series[0];
  const spike = useMemo(() => highest(intervals, measure), [intervals, measure]);

  useEffect(() => {
    const element = container.current;
    if (!element) return;
    const hooks = { draw: [(plot: uPlot) => timeline && drawMarks(plot, timeline, intervals)] };
    const data = stepColumns(intervals, measuresOf(spec));
    const plot = new uPlot({ ...plotOptions(spec, period, element), hooks }, data, element);

    const pointedAt = ({ clientX }: MouseEvent) => {
      const { left, width } = plot.over.getBoundingClientRect();
      const tolerance = ((period.end - period.start) / width) * SNAP_DISTANCE;
      return intervalAt(intervals, measure, plot.posToVal(clientX - left, "x"), tolerance);
    };
    plot.over.onmousemove = (event) => onHover(pointedAt(event));
    plot.over.onmouseleave = () => onHover(undefined);
    plot.over.onclick = (event) => {
      const interval = pointedAt(event);
      if (interval && linkOf) navigate(linkOf(spec, interval));
    };

    const observer = new ResizeObserver(() => {
      if (element.clientWidth !== plot.width)
        plot.setSize({ width: element.clientWidth, height: CHART_HEIGHT });
    });
    observer.observe(element);
    return () => {
      observer.disconnect();
      plot.destroy();
    };
  }, [spec, period.start, period.end, intervals, timeline, theme.value]);

  const shown = (hovered ?? currentInterval(intervals, period))?.point;
  return (
    <figure class="chart" data-linked={Boolean(linkOf)}>
      <figcaption class="row">
        <h3>
          {spec.title} <small>{spec.unit}</small>
        </h3>
        <div class="legend">
          {spec.series.map((series) => {
            const value = shown && series.measure(shown);
            return (
              <span key={series.label}>
                <span class="swatch" style={{ background: series.color }} />
                {series.label}
                <strong>{value === undefined ? "–" : spec.format(value)}</strong>
              </span>
            );
          })}
          {spike && linkOf && (
            <Link href={linkOf(spec, spike)} aria-label={`Highest ${spec.title}`}>
              Highest
            </Link>
          )}
        </div>
      </figcaption>
      <div
        ref={container}
        class="muted"
        style={{ height: CHART_HEIGHT }}
        role="img"
        aria-label={`${spec.title} over time`}
      />
    </figure>
  );
}
