import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import type { GetUsageHistoryResponse } from "@/generated";
import { theme } from "@/state/page";
import { type ChartSpec, chartData } from "./series";

const HEIGHT = 160;
const MIN_SPAN_SECONDS = 300;
const TIME_TICK_MINUTES = [1, 2, 5, 10, 15, 30, 60, 120, 240, 360, 720];

const formatClock = (seconds: number) => new Date(seconds * 1000).toTimeString().slice(0, 5);

function plotOptions(spec: ChartSpec, element: HTMLElement): uPlot.Options {
  const axis: uPlot.Axis = {
    stroke: getComputedStyle(element).color,
    font: "11px Inter, sans-serif",
    ticks: { show: false },
    grid: { stroke: "#8a98ab2b", width: 1 },
  };
  return {
    width: element.clientWidth,
    height: HEIGHT,
    padding: [10, 14, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: "usage" } },
    scales: {
      x: {
        range: ({ data: [times] }) => {
          const last = times[times.length - 1] ?? 0;
          return [Math.min(times[0] ?? 0, last - MIN_SPAN_SECONDS), last];
        },
      },
      y: { range: (_plot, _min, max) => [0, Math.max(max * 1.15, spec.minScale)] },
    },
    axes: [
      {
        ...axis,
        size: 28,
        space: 64,
        grid: { show: false },
        incrs: TIME_TICK_MINUTES.map((minutes) => minutes * 60),
        values: (_plot, ticks) => ticks.map(formatClock),
      },
      {
        ...axis,
        size: 64,
        space: 26,
        incrs: spec.increments,
        values: (_plot, ticks) => ticks.map(spec.format),
      },
    ],
    series: [
      {},
      ...spec.series.map(({ color }) => ({
        stroke: color,
        fill: `${color}1c`,
        width: 1.5,
        points: { size: 4, space: 16, fill: color },
      })),
    ],
  };
}

/** A time series chart. Its legend shows the latest values, or the values under the pointer. */
export function Chart({ spec, history }: { spec: ChartSpec; history: GetUsageHistoryResponse }) {
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>();
  const [hovered, setHovered] = useState<number | null>();
  const data = useMemo(() => chartData(history, spec), [history, spec]);

  useEffect(() => {
    const element = container.current;
    if (!element) return;
    const hooks = { setCursor: [({ cursor }: uPlot) => setHovered(cursor.idx)] };
    const chart = new uPlot({ ...plotOptions(spec, element), hooks }, data, element);
    const observer = new ResizeObserver(() =>
      chart.setSize({ width: element.clientWidth, height: HEIGHT }),
    );
    observer.observe(element);
    plot.current = chart;
    return () => {
      observer.disconnect();
      chart.destroy();
    };
  }, [spec, theme.value]);
  useEffect(() => plot.current?.setData(data), [data]);

  const legendValue = (series: number) => {
    const value = data[series + 1]?.at(hovered ?? -1);
    return typeof value === "number" ? spec.format(value) : "–";
  };
  return (
    <figure class="chart">
      <figcaption class="row">
        <h3>{spec.title}</h3>
        <div class="legend">
          {spec.series.map(({ label, color }, index) => (
            <span key={label}>
              <span class="swatch" style={{ background: color }} />
              {label}
              <strong>{legendValue(index)}</strong>
            </span>
          ))}
        </div>
      </figcaption>
      <div
        ref={container}
        class="muted"
        style={{ height: HEIGHT }}
        role="img"
        aria-label={`${spec.title} over time`}
      />
    </figure>
  );
}
