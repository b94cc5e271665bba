//! Terminal progress, redrawn in place. Running steps show their latest output, and finished steps
//! take one line.

use std::time::{Duration, SystemTime};

use console::{measure_text_width, truncate_str};
use shoal_proto::v1::build_step::State;

use super::seconds;
use super::steps::{Step, Steps};
use crate::ui::output::{StyledLine, Tone};

/// Maximum number of output lines shown for a running step.
const MAX_OUTPUT_LINES: usize = 6;
/// How long a step must run before its output is shown.
const OUTPUT_DELAY: Duration = Duration::from_millis(500);

/// Renders a frame for the given terminal size. The final frame (`is_final`) may exceed the height.
pub(super) fn render(
    steps: &Steps,
    started: SystemTime,
    now: SystemTime,
    (width, height): (usize, usize),
    is_final: bool,
) -> Vec<StyledLine> {
    let finished = steps.all.iter().filter(|step| step.is_finished()).count();
    let time = seconds(now.duration_since(started).unwrap_or_default());
    let end = match (is_final, steps.failed().next()) {
        (false, _) => "",
        (true, None) => " FINISHED",
        (true, Some(_)) => " FAILED",
    };
    let head = format!("[+] Building {time} ({finished}/{}){end}", steps.all.len());
    let mut lines = vec![StyledLine { tone: Tone::Plain, text: truncate(&head, width) }];

    // Reserve the header line and the cursor line.
    let available = if is_final { usize::MAX } else { height.saturating_sub(2).max(1) };
    let shown = visible_steps(&steps.all, available);
    let spare_lines = available.saturating_sub(shown.len());
    let running = shown.iter().filter(|step| !step.is_finished()).count();
    let lines_per_step =
        if is_final { 0 } else { (spare_lines / running.max(1)).min(MAX_OUTPUT_LINES) };

    for step in shown {
        lines.push(line(step, now, width));
        if !step.is_finished() && step.elapsed(now) >= OUTPUT_DELAY {
            let skipped = step.lines.len().saturating_sub(lines_per_step);
            for text in step.lines.iter().skip(skipped) {
                let text = truncate(&format!(" => => # {text}"), width);
                lines.push(StyledLine { tone: Tone::Faint, text });
            }
        }
    }
    lines
}

/// Selects up to `available` steps in order, preferring running steps and then the latest finished
/// ones.
fn visible_steps(all: &[Step], available: usize) -> Vec<&Step> {
    let running = all.iter().filter(|step| !step.is_finished()).count().min(available);
    let finished = all.len() - all.iter().filter(|step| !step.is_finished()).count();
    let mut to_skip = finished.saturating_sub(available - running);
    let fits = |step: &&Step| {
        let is_skipped = step.is_finished() && to_skip > 0;
        to_skip -= usize::from(is_skipped);
        !is_skipped
    };
    all.iter().filter(fits).take(available).collect()
}

fn line(step: &Step, now: SystemTime, width: usize) -> StyledLine {
    let (tone, word) = match step.state {
        State::Unspecified | State::Running => (Tone::Plain, ""),
        State::Done => (Tone::Done, ""),
        State::Cached => (Tone::Done, "CACHED "),
        State::Failed => (Tone::Failed, "ERROR "),
        State::Canceled => (Tone::Warning, "CANCELED "),
    };
    let amount = if step.is_finished() { None } else { step.amount() };
    let amount = amount.map(|amount| format!("{amount}  ")).unwrap_or_default();
    let time = format!(" {amount}{}", seconds(step.elapsed(now)));
    let available = width.saturating_sub(time.len());
    let name = truncate(&format!(" => {word}{}", step.name), available);
    let gap = " ".repeat(available.saturating_sub(measure_text_width(&name)));
    StyledLine { tone, text: format!("{name}{gap}{time}") }
}

fn truncate(text: &str, width: usize) -> String {
    truncate_str(text, width, "…").into_owned()
}
