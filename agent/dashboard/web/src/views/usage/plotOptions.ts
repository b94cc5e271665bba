// Translates a chart's specification for uPlot.

import type uPlot from "uplot";
import type { ChartSpec, Series } from "@/model/charts";
import type { Measure, Period } from "@/model/intervals";
import { LABEL_HEIGHT } from "./marks";

export const CHART_HEIGHT = 170;
const TIME_TICK_MINUTES = [1, 2, 5, 10, 15, 30, 60, 120, 240, 360, 720, 1440, 2880, 7200, 14_400];
const dayFormat = new Intl.DateTimeFormat("en", { month: "short", day: "numeric" });

function formatTimeTick(time: number): string {
  const clock = new Date(time).toTimeString().slice(0, 5);
  return clock === "00:00" ? dayFormat.format(time) : clock;
}

/** Returns the lines of a series. A bucket has two, for its upper and lower bounds. */
function linesOf({ color, measure, shape }: Series): (uPlot.Series & { measure: Measure })[] {
  const line = { measure, stroke: color, width: 1, points: { show: false } };
  if (shape === "limit") return [{ ...line, dash: [6, 4] }];
  if (shape !== "bucket") return [{ ...line, fill: `${color}2c` }];
  const lowerBound: Measure = (point) => {
    const upper = measure(point);
    return upper && upper - 1;
  };
  return [line, { ...line, measure: lowerBound }];
}

export function measuresOf({ series }: ChartSpec): Measure[] {
  return series.flatMap(linesOf).map(({ measure }) => measure);
}

export function plotOptions(spec: ChartSpec, period: Period, element: HTMLElement): uPlot.Options {
  const axis: uPlot.Axis = {
    stroke: getComputedStyle(element).color,
    font: "11px Inter, sans-serif",
    ticks: { show: false },
    grid: { stroke: "#8a98ab2b", width: 1 },
  };
  const series: uPlot.Series[] = [{}];
  const bands: uPlot.Band[] = [];
  for (const shown of spec.series) {
    if (shown.shape === "bucket")
      bands.push({ series: [series.length, series.length + 1], fill: `${shown.color}66` });
    series.push(...linesOf(shown));
  }

  return {
    width: element.clientWidth,
    height: CHART_HEIGHT,
    padding: [LABEL_HEIGHT, 18, 0, 0],
    ms: 1,
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, points: { show: false }, sync: { key: "usage" } },
    scales: {
      x: { range: [period.start, period.end] },
      y: { range: (_plot, _min, max) => [0, Math.max(max * 1.2, spec.minScale)] },
    },
    axes: [
      {
        ...axis,
        size: 28,
        space: 64,
        grid: { show: false },
        incrs: TIME_TICK_MINUTES.map((minutes) => minutes * 60_000),
        values: (_plot, ticks) => ticks.map(formatTimeTick),
      },
      {
        ...axis,
        size: 64,
        space: 17,
        incrs: spec.increments,
        values: (_plot, ticks) => ticks.map(spec.formatTick ?? spec.format),
      },
    ],
    series,
    bands,
  };
}
