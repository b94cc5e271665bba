//! Draws a stack's history as text: one line of bars per measurement, over a shared time axis.
//!
//! A column shows the highest of its intervals, so that a spike stays visible in a long period.

use std::cmp::Reverse;
use std::ops::Range;
use std::time::Duration;

use jiff::tz::TimeZone;
use shoal_proto::ByteSize;
use shoal_proto::units::duration;
use shoal_proto::v1::{StackMarker, UsagePoint};

use super::report::{ServiceHistory, StackReport, changed_at, raised_at};

const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// Marks a measured zero. A column without a measurement is blank.
const ZERO: char = '·';
const LABEL_WIDTH: usize = 11;
/// Room for the text to the right of the bars.
const SUMMARY_WIDTH: usize = 21;
const MIN_COLUMNS: usize = 20;
/// Number of columns between two labels of the time axis.
const TICK_SPACING: usize = 16;
const TIME_FORMAT: &str = "%b %-d %H:%M";
/// The lowest CPU usage, in cores, that fills a bar. Noise must not look like load.
const MIN_CPU_SCALE: f64 = 0.1;

/// Formats a Unix time in `zone`.
pub(super) fn local_time(seconds: i64, zone: &TimeZone, format: &str) -> String {
    let time = jiff::Timestamp::from_second(seconds).unwrap_or_default();
    time.to_zoned(zone.clone()).strftime(format).to_string()
}

/// Returns the lines of the charts of all services, for a terminal of `width` columns.
pub(super) fn draw(report: &StackReport, width: usize, zone: &TimeZone) -> Vec<String> {
    let axis = Axis::new(report, width);
    let mut lines = Vec::new();
    for service in &report.services {
        if !lines.is_empty() {
            lines.push(String::new());
        }
        match axis.as_ref().filter(|_| !service.history.points.is_empty()) {
            Some(axis) => lines.extend(Chart { report, service, axis, zone }.lines()),
            None => lines.push(format!("{}: no measurements in this period", service.name)),
        }
    }
    lines
}

/// Maps Unix times to columns.
struct Axis {
    start: i64,
    /// Seconds per column.
    step: i64,
    columns: usize,
}

impl Axis {
    /// Fits the time from the stack's first point until now, or returns `None` without points.
    fn new(report: &StackReport, width: usize) -> Option<Self> {
        let step = report.services.first()?.step();
        let points = report.services.iter().flat_map(|service| &service.history.points);
        let start = points.clone().map(UsagePoint::start).min()?;
        let ends = report.services.iter().filter_map(|service| service.history.end);
        let last = points.map(UsagePoint::start).chain(ends.map(|end| end.seconds - 1)).max()?;

        let intervals = usize::try_from(last.checked_sub(start)? / step).ok()? + 1;
        let room = width.saturating_sub(LABEL_WIDTH + SUMMARY_WIDTH).max(MIN_COLUMNS);
        let per_column = intervals.div_ceil(room);
        let step = step.checked_mul(i64::try_from(per_column).ok()?)?;
        Some(Self { start, step, columns: intervals.div_ceil(per_column) })
    }

    /// Returns the column of `time`. The first and the last column take the times beyond them.
    fn column(&self, time: i64) -> usize {
        let column = time.saturating_sub(self.start) / self.step;
        usize::try_from(column).unwrap_or(0).min(self.columns - 1)
    }
}

/// The chart of one service.
struct Chart<'a> {
    report: &'a StackReport,
    service: &'a ServiceHistory,
    axis: &'a Axis,
    zone: &'a TimeZone,
}

impl Chart<'_> {
    fn lines(&self) -> Vec<String> {
        let total = self.service.total();
        let step = duration::format(Duration::from_secs(self.axis.step.unsigned_abs()));
        let mut lines = vec![format!("{} ({step} per column)", self.service.name)];

        if total.requests.is_some() {
            lines.extend(self.request_lines(&total));
        }
        lines.extend(self.resource_lines(&total));
        lines.extend(self.alert_line());
        lines.extend(self.deploy_line());
        lines.push(self.time_line());
        lines.extend(self.spikes(&total));
        lines
    }

    fn request_lines(&self, total: &UsagePoint) -> [String; 3] {
        let rates = self.highest(|point| {
            let interval = self.service.interval(point);
            let count = point.requests.as_ref().map_or(0, |requests| requests.total);
            Some(count as f64 / (interval.end - interval.start) as f64)
        });
        let errors = self.highest(|point| Some(server_errors(point) as f64));
        let p99 = |point: &UsagePoint| self.service.latency(point, 99);
        let buckets = self.highest(|point| Some(p99(point)?.bucket as f64 + 1.0));

        let count = total.requests.as_ref().map_or(0, |requests| requests.total);
        let points = self.service.history.points.iter();
        let slowest = points.filter_map(p99).max_by_key(|range| range.bucket);
        let slowest = slowest.map(|range| format!("max {range}")).unwrap_or_default();
        // All services share the scale of the buckets, so that a fast one has low bars.
        let bucket_count = self.service.history.latency_bounds_seconds.len() as f64 + 1.0;
        [
            self.line("Requests", &bars(&rates, 0.0), &format!("{count} in total")),
            self.line("5xx", &bars(&errors, 0.0), &format!("{} in total", server_errors(total))),
            self.line("p99", &bars(&buckets, bucket_count), &slowest),
        ]
    }

    fn resource_lines(&self, total: &UsagePoint) -> Vec<String> {
        let cores = self.highest(|point| Some(point.usage?.cpu_cores));
        let busiest = format!("max {:.1}%", maximum(&cores) * 100.0);
        let mut lines = vec![self.line("CPU", &bars(&cores, MIN_CPU_SCALE), &busiest)];

        // A full bar is the limit, if there is one.
        let peaks = self.highest(|point| {
            (point.peak_memory_bytes > 0).then_some(point.peak_memory_bytes as f64)
        });
        let peak = ByteSize(total.peak_memory_bytes);
        let summary = match (total.peak_memory_bytes, total.memory_limit_bytes) {
            (0, _) => String::new(),
            (_, 0) => format!("{peak}, no limit"),
            (_, limit) => format!("{peak} of {}", ByteSize(limit)),
        };
        lines.push(self.line("Memory", &bars(&peaks, total.memory_limit_bytes as f64), &summary));

        if total.oom_kills > 0 {
            let kills = self.highest(|point| (point.oom_kills > 0).then_some(1.0));
            let marks: String = kills.iter().map(|kill| kill.map_or(' ', |_| 'x')).collect();
            lines.push(self.line("OOM kills", &marks, &format!("{} in total", total.oom_kills)));
        }
        lines
    }

    fn alert_line(&self) -> Option<String> {
        let mut marks = vec![' '; self.axis.columns];
        for alert in self.report.alerts_of(self.service) {
            let end = alert.resolved_at.map_or(i64::MAX, |time| time.seconds);
            let columns = self.axis.column(raised_at(&alert))..=self.axis.column(end);
            marks.get_mut(columns).unwrap_or_default().fill('!');
        }
        marks.contains(&'!').then(|| self.line("Alerts", &String::from_iter(marks), ""))
    }

    /// Marks deploys with `^` and, where it fits, their revision. Marks manual changes with `*`.
    fn deploy_line(&self) -> Option<String> {
        let mut last_in_column: Vec<Option<&StackMarker>> = vec![None; self.axis.columns];
        for marker in &self.report.changes {
            let slot = &mut last_in_column[self.axis.column(changed_at(marker))];
            let hides_deploy = marker.manual && slot.is_some_and(|other| !other.manual);
            if changed_at(marker) >= self.report.since && !hides_deploy {
                *slot = Some(marker);
            }
        }

        let mut marks = String::new();
        for (column, marker) in last_in_column.iter().enumerate() {
            let Some(marker) = marker else { continue };
            marks = format!("{marks:column$}{}", if marker.manual { '*' } else { '^' });
            let number = marker.revision.to_string();
            let has_room =
                last_in_column[column + 1..].iter().take(number.len()).all(Option::is_none);
            if has_room && !marker.manual {
                marks.push_str(&number);
            }
        }
        (!marks.is_empty()).then(|| self.line("Deploys", &marks, ""))
    }

    fn time_line(&self) -> String {
        let mut labels = String::new();
        for column in (0..self.axis.columns).step_by(TICK_SPACING) {
            let time = self.axis.start + column as i64 * self.axis.step;
            labels = format!("{labels:column$}|{}", local_time(time, self.zone, TIME_FORMAT));
        }
        self.line("", &labels, "")
    }

    /// Says when each measurement first had its worst value, and which revision ran then.
    fn spikes(&self, total: &UsagePoint) -> Vec<String> {
        let slowness = |point: &UsagePoint| {
            self.service.latency(point, 99).map_or(0, |range| range.bucket as u64)
        };
        let spikes = [
            ("Most 5xx", self.first_highest(server_errors)),
            ("Highest p99", self.first_highest(slowness)),
            ("Most memory", self.first_highest(|point| point.peak_memory_bytes)),
            ("First OOM kill", self.first_highest(|point| u64::from(point.oom_kills > 0))),
        ];

        let mut lines = Vec::new();
        if let [Some(median), Some(p99)] = [50, 99].map(|rank| self.service.latency(total, rank)) {
            lines.push(format!("Latency of all requests: median {median}, p99 {p99}"));
        }
        for (label, interval) in spikes {
            let Some(interval) = interval else { continue };
            let time = local_time(interval.start, self.zone, TIME_FORMAT);
            lines.push(format!("{label}: {time}{}", self.revisions(&interval)));
        }
        lines
    }

    /// Returns the first interval with the highest value, unless all values are zero.
    fn first_highest(&self, value: impl Fn(&UsagePoint) -> u64) -> Option<Range<i64>> {
        let points = self.service.history.points.iter().filter(|point| value(point) > 0);
        points.min_by_key(|point| Reverse(value(point))).map(|point| self.service.interval(point))
    }

    /// Names the revision of `interval`, or all that it may have been.
    fn revisions(&self, interval: &Range<i64>) -> String {
        match self.report.deploys_during(interval)[..] {
            [] => String::new(),
            [only] => match &only.commit {
                Some(commit) => format!(", revision {}, commit {}", only.revision, commit.title()),
                None => format!(", revision {}", only.revision),
            },
            [first, .., last] => format!(", revisions {} to {}", first.revision, last.revision),
        }
    }

    /// Returns the highest `value` in each column.
    fn highest(&self, value: impl Fn(&UsagePoint) -> Option<f64>) -> Vec<Option<f64>> {
        let mut columns = vec![None::<f64>; self.axis.columns];
        for point in &self.service.history.points {
            let Some(value) = value(point) else { continue };
            let column = &mut columns[self.axis.column(point.start())];
            *column = Some(column.map_or(value, |highest| highest.max(value)));
        }
        columns
    }

    fn line(&self, label: &str, marks: &str, summary: &str) -> String {
        let columns = self.axis.columns;
        format!("{label:LABEL_WIDTH$}{marks:columns$} {summary}").trim_end().to_owned()
    }
}

fn server_errors(point: &UsagePoint) -> u64 {
    point.requests.as_ref().map_or(0, |requests| requests.server_errors)
}

fn maximum(values: &[Option<f64>]) -> f64 {
    values.iter().flatten().copied().fold(0.0, f64::max)
}

/// Draws a bar per value. A full bar is the highest value, but at least `min_scale`.
fn bars(values: &[Option<f64>], min_scale: f64) -> String {
    let scale = maximum(values).max(min_scale);
    let bar = |value: &Option<f64>| match *value {
        None => ' ',
        Some(value) if value > 0.0 => {
            let level = (value / scale * BARS.len() as f64).ceil() as usize;
            BARS[level.clamp(1, BARS.len()) - 1]
        }
        Some(_) => ZERO,
    };
    values.iter().map(bar).collect()
}
