//! Tracks the state and output of the steps of one or more builds.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime};

use shoal_proto::ByteSize;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::build_step::State;
use shoal_proto::v1::{BuildLog, BuildStep};

use crate::ui::output::{self, sanitize};

/// Number of recent output lines kept per step.
const MAX_RECENT_LINES: usize = 6;
/// Size in bytes above which an unterminated line is flushed.
const MAX_LINE_LEN: usize = 16 << 10;

/// Build index and step number.
type Key = (usize, u32);

/// The steps of all builds, in start order.
#[derive(Debug, Default)]
pub(super) struct Steps {
    /// Build names. A lone build has an empty name.
    pub(super) names: Vec<String>,
    pub(super) all: Vec<Step>,
    numbers: BTreeMap<Key, usize>,
}

#[derive(Debug, Default)]
pub(super) struct Step {
    pub(super) name: String,
    pub(super) state: State,
    started: Option<SystemTime>,
    ended: Option<SystemTime>,
    pub(super) error: String,
    current: u64,
    total: u64,
    /// Most recent output lines.
    pub(super) lines: VecDeque<String>,
    /// Unterminated last lines of stdout and stderr.
    unfinished: [Vec<u8>; 2],
}

impl Step {
    pub(super) fn is_finished(&self) -> bool {
        !matches!(self.state, State::Unspecified | State::Running)
    }

    /// Returns the step's elapsed time as of `now`.
    pub(super) fn elapsed(&self, now: SystemTime) -> Duration {
        let end = self.ended.unwrap_or(now);
        self.started.and_then(|start| end.duration_since(start).ok()).unwrap_or_default()
    }

    /// Formats the bytes read or downloaded, such as `1.5MiB` or `1.5MiB of 3MiB`.
    pub(super) fn amount(&self) -> Option<String> {
        let current = ByteSize(self.current);
        match (self.current, self.total) {
            (0, _) => None,
            (_, total) if total > self.current => Some(format!("{current} of {}", ByteSize(total))),
            _ => Some(current.to_string()),
        }
    }

    fn push_line(&mut self, line: &str) {
        self.lines.push_back(line.to_owned());
        if self.lines.len() > MAX_RECENT_LINES {
            self.lines.pop_front();
        }
    }
}

impl Steps {
    pub(super) fn new(names: Vec<String>) -> Self {
        Self { names, ..Self::default() }
    }

    /// Returns the step's index in `all`, and adds the step if it is new.
    fn find_or_add(&mut self, key: Key) -> usize {
        let next = self.all.len();
        let index = *self.numbers.entry(key).or_insert(next);
        if index == next {
            self.all.push(Step::default());
        }
        index
    }

    /// Applies a step update. Returns the step's index and, once it has finished, any unterminated
    /// output lines.
    pub(super) fn update(&mut self, build: usize, update: &BuildStep) -> (usize, Vec<String>) {
        let index = self.find_or_add((build, update.number));
        let name = self.name(build, &update.name);
        let step = &mut self.all[index];
        step.name = name;
        step.state = update.state();
        // The full error is printed when the build finishes.
        step.error = sanitize(update.error.lines().next().unwrap_or_default());
        step.current = update.current_bytes;
        step.total = update.total_bytes;
        step.started = update.started_at.as_ref().map(system_time);
        step.ended = update.ended_at.as_ref().map(system_time);

        let mut rest = Vec::new();
        if step.is_finished() {
            let last = step.unfinished.iter_mut().map(std::mem::take);
            rest.extend(last.filter(|line| !line.is_empty()).map(|line| plain(&line)));
            rest.iter().for_each(|line| step.push_line(line));
        }
        (index, rest)
    }

    /// Appends step output. Returns the step's index and the newly completed lines.
    pub(super) fn log(&mut self, build: usize, log: &BuildLog) -> (usize, Vec<String>) {
        let index = self.find_or_add((build, log.step));
        let step = &mut self.all[index];
        let buffer = &mut step.unfinished[usize::from(log.is_stderr)];
        buffer.extend_from_slice(&log.data);
        let mut lines = Vec::new();
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = buffer.drain(..=end).collect();
            lines.push(plain(&line[..end]));
        }
        if buffer.len() > MAX_LINE_LEN {
            lines.push(plain(&std::mem::take(buffer)));
        }
        lines.iter().for_each(|line| step.push_line(line));
        (index, lines)
    }

    /// Prefixes a step name with its build's name, as in `[web 2/5] RUN make`.
    fn name(&self, build: usize, name: &str) -> String {
        let build_name = self.names.get(build).map(String::as_str).unwrap_or_default();
        sanitize(match (build_name, name.strip_prefix('[')) {
            ("", _) => name.to_owned(),
            (build_name, Some(rest)) => format!("[{build_name} {rest}"),
            (build_name, None) => format!("[{build_name}] {name}"),
        })
    }

    /// Returns the steps that failed, excluding canceled steps.
    pub(super) fn failed(&self) -> impl Iterator<Item = &Step> {
        self.all.iter().filter(|step| step.state == State::Failed)
    }
}

fn plain(line: &[u8]) -> String {
    output::plain(&String::from_utf8_lossy(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reassembles_lines_and_strips_control_sequences() {
        let mut steps = Steps::new(vec!["web".to_owned()]);
        let mut log = |data: &[u8], is_stderr| {
            steps.log(0, &BuildLog { step: 3, data: data.to_vec(), is_stderr }).1
        };
        assert!(log(b"one ", false).is_empty());
        assert_eq!(log(b"error\n", true), ["error"]);
        assert_eq!(
            log(b"line\n10%\r\x1b[32m20%\x1b[0m\r\n\x1b]0;x\x07\x08", false),
            ["one line", "20%"]
        );
        let done = BuildStep { number: 3, name: "[2/2] RUN x".to_owned(), ..BuildStep::default() };
        let done = BuildStep { state: State::Done.into(), ..done };
        let (index, rest) = steps.update(0, &done);
        assert_eq!((index, rest.len()), (0, 1));
        assert!(!rest[0].contains(char::is_control), "{rest:?}");
        assert_eq!(steps.all[0].name, "[web 2/2] RUN x");
        assert_eq!(steps.all[0].lines, ["error", "one line", "20%", &rest[0]]);
    }
}
