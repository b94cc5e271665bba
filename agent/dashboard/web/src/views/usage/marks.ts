// Draws deploys, manual changes, OOM kills and alerts on a chart.

import type uPlot from "uplot";
import { COLORS } from "@/model/charts";
import type { Interval } from "@/model/intervals";
import type { TimelineEntry } from "@/model/timeline";

/** Height of the strip above the plot that has the labels of deploys, in CSS pixels. */
export const LABEL_HEIGHT = 14;
const ALERT_HEIGHT = 4;
const KILL_SIZE = 4;

export function drawMarks(
  plot: uPlot,
  timeline: readonly TimelineEntry[],
  intervals: readonly Interval[],
) {
  const { ctx, bbox } = plot;
  const scale = bbox.width / plot.over.clientWidth;
  const [width, height] = [bbox.width / scale, bbox.height / scale];
  const position = (time: number) => plot.valToPos(time, "x");
  ctx.save();
  ctx.translate(bbox.left, bbox.top);
  ctx.scale(scale, scale);

  ctx.fillStyle = COLORS.amber;
  for (const { start, end } of timeline.filter(({ kind }) => kind === "alert")) {
    const [left, right] = [Math.max(position(start), 0), Math.min(position(end), width)];
    if (right >= left) ctx.fillRect(left, 0, Math.max(right - left, ALERT_HEIGHT), ALERT_HEIGHT);
  }

  drawChanges(plot, timeline, height);

  ctx.fillStyle = COLORS.red;
  for (const { start, end } of intervals.filter(({ point }) => point.oomKills > 0)) {
    const x = position((start + end) / 2);
    ctx.beginPath();
    ctx.moveTo(x - KILL_SIZE, ALERT_HEIGHT + 1);
    ctx.lineTo(x + KILL_SIZE, ALERT_HEIGHT + 1);
    ctx.lineTo(x, ALERT_HEIGHT + 2 * KILL_SIZE);
    ctx.fill();
  }
  ctx.restore();
}

/** Draws a line for each change, and the revision of each deploy for which there is room. */
function drawChanges(plot: uPlot, timeline: readonly TimelineEntry[], height: number) {
  const { ctx } = plot;
  ctx.font = "11px Inter, sans-serif";
  ctx.textAlign = "center";
  ctx.textBaseline = "bottom";

  let freeFrom = Number.NEGATIVE_INFINITY;
  for (const entry of timeline.toReversed()) {
    const x = Math.round(plot.valToPos(entry.start, "x"));
    if (entry.kind !== "change" || x < 0) continue;
    const { manual, revision } = entry.marker;
    ctx.fillStyle = manual ? COLORS.gray : COLORS.green;
    ctx.fillRect(x, 0, 1, height);

    const label = `#${revision}`;
    const halfWidth = ctx.measureText(label).width / 2 + 2;
    if (manual || x - halfWidth < freeFrom) continue;
    ctx.fillStyle = getComputedStyle(plot.root).color;
    ctx.fillText(label, x, -1);
    freeFrom = x + halfWidth;
  }
}
