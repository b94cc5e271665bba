//! Renders build progress as the messages of Docker's classic builder.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_step::State;
use shoal_proto::v1::{BuildDone, BuildLog, BuildProgress, BuildStep};

use crate::images::short_digest;

/// The output of one build.
#[derive(Default)]
pub(super) struct BuildOutput {
    is_quiet: bool,
    running: BTreeMap<u32, RunningStep>,
    /// The step whose heading was printed last.
    current: u32,
    /// Whether the last output did not end with a newline.
    is_mid_line: bool,
}

#[derive(Default)]
struct RunningStep {
    heading: String,
    /// The start of a UTF-8 sequence that the next chunk completes, for stdout and stderr.
    partial: [Vec<u8>; 2],
}

impl BuildOutput {
    pub(super) fn new(is_quiet: bool) -> Self {
        Self { is_quiet, ..Self::default() }
    }

    pub(super) fn messages(&mut self, update: BuildProgress) -> Vec<Value> {
        match update.progress {
            Some(Progress::Done(done)) => self.done(&done),
            _ if self.is_quiet => Vec::new(),
            Some(Progress::Step(step)) => self.step(&step),
            Some(Progress::Log(log)) => self.log(log),
            Some(Progress::Warning(warning)) => self.lines([match warning.line {
                0 => format!("[Warning] {}", warning.message),
                line => format!("[Warning] {}: {} (line {line})", warning.rule, warning.message),
            }]),
            _ => Vec::new(),
        }
    }

    /// Returns one message per line, because clients match the start of a message.
    fn lines(&mut self, lines: impl IntoIterator<Item = String>) -> Vec<Value> {
        let line_break = std::mem::take(&mut self.is_mid_line).then(String::new);
        line_break.into_iter().chain(lines).map(|line| json!({ "stream": line + "\n" })).collect()
    }

    fn step(&mut self, step: &BuildStep) -> Vec<Value> {
        let mut messages = Vec::new();
        let state = self.running.remove(&step.number).unwrap_or_else(|| {
            let heading = heading(&step.name);
            self.current = step.number;
            messages = self.lines([heading.clone()]);
            RunningStep { heading, ..RunningStep::default() }
        });
        match step.state() {
            State::Running => {
                self.running.insert(step.number, state);
            }
            State::Cached => messages.extend(self.lines([" ---> Using cache".to_owned()])),
            _ => {}
        }
        messages
    }

    fn log(&mut self, log: BuildLog) -> Vec<Value> {
        let mut unstarted = RunningStep::default();
        let step = self.running.get_mut(&log.step).unwrap_or(&mut unstarted);
        let text = decode(&mut step.partial[usize::from(log.is_stderr)], &log.data);
        let mut messages = Vec::new();
        // Stages run concurrently, so repeat the heading when the output switches to another step.
        if self.current != log.step && !step.heading.is_empty() {
            let heading = format!("{} (continued)", step.heading);
            self.current = log.step;
            messages = self.lines([heading]);
        }
        if !text.is_empty() {
            self.is_mid_line = !text.ends_with('\n');
            messages.push(json!({ "stream": text }));
        }
        messages
    }

    fn done(&mut self, done: &BuildDone) -> Vec<Value> {
        let mut messages = vec![json!({ "aux": { "ID": done.id } })];
        if self.is_quiet {
            messages.extend(self.lines([done.id.clone()]));
        } else {
            messages.extend(self.lines([format!("Successfully built {}", short_digest(&done.id))]));
            let tagged = done.tags.iter().map(|tag| format!("Successfully tagged {tag}"));
            messages.extend(self.lines(tagged));
        }
        messages
    }
}

/// Converts a step name such as `[build 2/5] RUN make` to `Step 2/5 : [build] RUN make`.
fn heading(name: &str) -> String {
    let parts = name.strip_prefix('[').and_then(|rest| rest.split_once("] "));
    let Some((position, instruction)) = parts else { return name.to_owned() };
    match position.rsplit_once(' ') {
        Some((stage, position)) => format!("Step {position} : [{stage}] {instruction}"),
        None => format!("Step {position} : {instruction}"),
    }
}

/// Decodes `partial` followed by `data`, and leaves a trailing incomplete character in `partial`.
fn decode(partial: &mut Vec<u8>, data: &[u8]) -> String {
    let mut bytes = [partial.as_slice(), data].concat();
    let incomplete = bytes.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
    *partial = bytes.split_off(bytes.len() - incomplete);
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_interleaved_output_to_its_step() {
        let step = |number, name: &str, state: State| {
            let (name, state) = (name.to_owned(), state.into());
            Progress::Step(BuildStep { number, name, state, ..BuildStep::default() })
        };
        let log =
            |data: &[u8]| Progress::Log(BuildLog { step: 1, data: data.into(), is_stderr: false });
        let (mut output, mut text) = (BuildOutput::new(false), String::new());
        for progress in [
            step(1, "[a 1/2] RUN x", State::Running),
            log(b"caf\xc3"),
            log(b"\xa9"),
            step(2, "[2/2] COPY y z", State::Cached),
            log(b"end\n"),
            step(1, "[a 1/2] RUN x", State::Done),
        ] {
            let messages = output.messages(BuildProgress { progress: Some(progress) });
            text.extend(messages.iter().filter_map(|message| message["stream"].as_str()));
        }
        let expected = "Step 1/2 : [a] RUN x\ncafé\nStep 2/2 : COPY y z\n ---> Using cache\n\
                        Step 1/2 : [a] RUN x (continued)\nend\n";
        assert_eq!(text, expected);
    }
}
