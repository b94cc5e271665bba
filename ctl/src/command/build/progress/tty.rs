//! Terminal progress, redrawn in place. Running steps show their latest output, and finished steps
//! take one line.

use std::time::{Duration, SystemTime};

use console::{measure_text_width, truncate_str};
use shoal_proto::v1::build_step::State;

use super::seconds;
use super::steps::{Step, Steps};
use crate::ui::output::{Painted, Tone};

/// Maximum number of output lines shown for a running step.
const OUTPUT: usize = 6;
/// How long a step must run before its output is shown.
const PATIENCE: Duration = Duration::from_millis(500);

/// Renders a frame for the given terminal size. The final frame (`whole`) may exceed the height.
pub(super) fn picture(
    steps: &Steps,
    started: SystemTime,
    now: SystemTime,
    (width, height): (usize, usize),
    whole: bool,
) -> Vec<Painted> {
    let over = steps.all.iter().filter(|step| step.is_over()).count();
    let time = seconds(now.duration_since(started).unwrap_or_default());
    let end = match (whole, steps.failed().next()) {
        (false, _) => "",
        (true, None) => " FINISHED",
        (true, Some(_)) => " FAILED",
    };
    let head = format!("[+] Building {time} ({over}/{}){end}", steps.all.len());
    let mut lines = vec![Painted { tone: Tone::Plain, text: cut(&head, width) }];
    // Reserve the header line and the cursor line.
    let room = if whole { usize::MAX } else { height.saturating_sub(2).max(1) };
    let shown = shown(&steps.all, room);
    let left = room.saturating_sub(shown.len());
    let running = shown.iter().filter(|step| !step.is_over()).count();
    let output = if whole { 0 } else { (left / running.max(1)).min(OUTPUT) };
    for step in shown {
        lines.push(line(step, now, width));
        if !step.is_over() && step.time(now) >= PATIENCE {
            let skipped = step.lines.len().saturating_sub(output);
            for text in step.lines.iter().skip(skipped) {
                let text = cut(&format!(" => => # {text}"), width);
                lines.push(Painted { tone: Tone::Faint, text });
            }
        }
    }
    lines
}

/// Selects up to `room` steps in order, preferring running steps and then the latest finished ones.
fn shown(all: &[Step], room: usize) -> Vec<&Step> {
    let running = all.iter().filter(|step| !step.is_over()).count().min(room);
    let over = all.len() - all.iter().filter(|step| !step.is_over()).count();
    let mut passed_by = over.saturating_sub(room - running);
    let fits = |step: &&Step| {
        let is_passed_by = step.is_over() && passed_by > 0;
        passed_by -= usize::from(is_passed_by);
        !is_passed_by
    };
    all.iter().filter(fits).take(room).collect()
}

fn line(step: &Step, now: SystemTime, width: usize) -> Painted {
    let (tone, word) = match step.state {
        State::Unspecified | State::Running => (Tone::Plain, ""),
        State::Done => (Tone::Done, ""),
        State::Cached => (Tone::Done, "CACHED "),
        State::Failed => (Tone::Failed, "ERROR "),
        State::Canceled => (Tone::Warning, "CANCELED "),
    };
    let amount = step.amount().filter(|_| !step.is_over());
    let amount = amount.map(|amount| format!("{amount}  ")).unwrap_or_default();
    let time = format!(" {amount}{}", seconds(step.time(now)));
    let room = width.saturating_sub(time.len());
    let name = cut(&format!(" => {word}{}", step.name), room);
    let gap = " ".repeat(room.saturating_sub(measure_text_width(&name)));
    Painted { tone, text: format!("{name}{gap}{time}") }
}

fn cut(text: &str, width: usize) -> String {
    truncate_str(text, width, "…").into_owned()
}
