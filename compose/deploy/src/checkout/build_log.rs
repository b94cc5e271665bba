//! Formats the progress of concurrent builds as lines, each with the number of its step.

use std::collections::BTreeMap;

use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_step::State;

use super::LogSink;

/// The length in bytes at which a line of output is cut off.
const MAX_LINE_BYTES: usize = 8 << 10;
/// Maximum number of running steps that are tracked. A compromised build node can report any number.
const MAX_RUNNING_STEPS: usize = 1024;

pub(super) struct BuildLog {
    log: LogSink,
    /// The unterminated lines of stdout and stderr, by the label of each running step. Only whole
    /// lines are logged, because the log could not mask a secret that is split.
    running: BTreeMap<String, [Vec<u8>; 2]>,
}

impl BuildLog {
    pub(super) fn new(log: LogSink) -> Self {
        Self { log, running: BTreeMap::new() }
    }

    /// Logs an event of the build `job`, whose name is empty if it is the only build.
    pub(super) fn add(&mut self, job: &str, progress: Progress) {
        if self.running.len() >= MAX_RUNNING_STEPS {
            self.running.pop_first();
        }

        let write = |label: &str, line: &[u8]| {
            (self.log)(&format!("{label} {}", plain(&String::from_utf8_lossy(line))));
        };

        match progress {
            Progress::Step(step) => {
                let label = format!("{job}#{}", step.number);
                self.running.entry(label.clone()).or_insert_with(|| {
                    write(&label, step.name.as_bytes());
                    Default::default()
                });

                let result = match step.state() {
                    State::Unspecified | State::Running => return,
                    State::Done => "DONE",
                    State::Cached => "CACHED",
                    State::Failed => "ERROR",
                    State::Canceled => "CANCELED",
                };

                let rest = self.running.remove(&label).unwrap_or_default();
                rest.iter().filter(|line| !line.is_empty()).for_each(|line| write(&label, line));
                write(&label, result.as_bytes());
            }
            Progress::Log(output) => {
                let label = format!("{job}#{}", output.step);
                let lines = self.running.entry(label.clone()).or_default();
                let line = &mut lines[usize::from(output.is_stderr)];

                for part in output.data.split_inclusive(|byte| *byte == b'\n') {
                    line.extend(part.iter().take(MAX_LINE_BYTES - line.len()));
                    if part.ends_with(b"\n") {
                        write(&label, &std::mem::take(line));
                    }
                }
            }
            Progress::Warning(warning) => write("warning:", warning.message.as_bytes()),
            Progress::Archive(_)
            | Progress::CachedFiles(_)
            | Progress::Ssh(_)
            | Progress::Input(_)
            | Progress::Done(_) => {}
        }
    }
}

/// Returns the last state of a line that was redrawn, without colors (ECMA-48, section 5.4).
fn plain(line: &str) -> String {
    let mut parts = line.trim_end().rsplit('\r').next().unwrap_or_default().split("\x1b[");
    let first = parts.next();
    let rest = parts.filter_map(|part| Some(part.split_once(|end| ('@'..='~').contains(&end))?.1));
    first.into_iter().chain(rest).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_proto::v1::BuildStep;

    use super::*;

    #[test]
    fn steps_that_never_end_use_bounded_memory() {
        let mut log = BuildLog::new(Arc::new(|_: &str| {}));
        for number in 0..5000 {
            log.add("web", Progress::Step(BuildStep { number, ..BuildStep::default() }));
        }
        assert_eq!(log.running.len(), MAX_RUNNING_STEPS);
    }
}
