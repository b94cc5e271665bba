//! Line-based progress for pipes and files. Each line starts with its step number.

use std::time::SystemTime;

use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_step::State;

use super::seconds;
use super::steps::Steps;

/// Applies a progress event and returns the lines to print, in BuildKit's plain format without the
/// blank lines.
pub(super) fn lines(
    steps: &mut Steps,
    begun: &mut Vec<bool>,
    (build, event): (usize, &Progress),
    now: SystemTime,
) -> Vec<String> {
    let (index, output) = match event {
        Progress::Step(step) => steps.update(build, step),
        Progress::Log(log) => steps.log(build, log),
        Progress::Warning(_)
        | Progress::Archive(_)
        | Progress::CachedFiles(_)
        | Progress::Ssh(_)
        | Progress::Input(_)
        | Progress::Done(_) => {
            return Vec::new();
        }
    };
    let (number, step) = (index + 1, &steps.all[index]);
    let mut lines = Vec::new();
    begun.resize(steps.all.len(), false);
    if !std::mem::replace(&mut begun[index], true) {
        lines.push(format!("#{number} {}", step.name));
    }
    let time = step.elapsed(now).as_secs_f64();
    lines.extend(output.iter().map(|line| format!("#{number} {time:.3} {line}")));
    let Progress::Step(_) = event else { return lines };
    let amount = step.amount().map(|amount| format!(", {amount}")).unwrap_or_default();
    let end = match step.state {
        State::Unspecified | State::Running => return lines,
        State::Done => format!("DONE {}{amount}", seconds(step.elapsed(now))),
        State::Cached => "CACHED".to_owned(),
        State::Failed => format!("ERROR: {}", step.error),
        State::Canceled => "CANCELED".to_owned(),
    };
    lines.push(format!("#{number} {end}"));
    lines
}
