//! Two operators at once. Both commands succeed, or one fails with a message that names the other.

use std::thread;

use shoal_tests::{Output, until};

use super::pick;
use crate::resilience::soak::lab::{Lab, must};
use crate::resilience::soak::model::Promise;
use crate::resilience::soak::{NODES, Soak};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Command {
    Deploy,
    Move,
    Backup,
}

const COMMANDS: [Command; 3] = [Command::Deploy, Command::Move, Command::Backup];

impl Command {
    /// Returns the command line. A move goes to the node `target`.
    fn line(self, target: usize) -> String {
        match self {
            Self::Deploy => "stack deploy app".to_owned(),
            Self::Move => format!("volume move app_data --to {}", NODES[target]),
            Self::Backup => "stack backup app".to_owned(),
        }
    }

    /// Returns the words with which a message names the command's operation.
    fn title(self) -> &'static str {
        match self {
            Self::Deploy => "the deploy of",
            Self::Move => "the move of",
            Self::Backup => "the backup of",
        }
    }
}

impl Soak {
    /// Runs a command, and meanwhile another command or the cancellation of the first.
    pub(super) fn overlap(&mut self, choice: usize) -> Promise {
        let first = COMMANDS[choice % COMMANDS.len()];
        let second = COMMANDS.get(choice / COMMANDS.len()).copied();
        let includes = |command: Command| first == command || second == Some(command);
        let database = self.lab.database_node();
        let target = pick((0..NODES.len()).filter(|node| *node != database), choice);
        let mut release = None;
        if includes(Command::Deploy) {
            self.suspend_source();
            release = Some(self.edit_project(""));
        }

        let failed = match second {
            Some(second) => run_both(&self.lab, [first, second], target),
            None => run_and_cancel(&self.lab, first, target),
        };
        until("no operation is left", || operation_ids(&self.lab), Vec::is_empty);

        // The model needs a definite result, so the operator whose command has failed repeats it.
        for command in failed {
            if command != Command::Move || self.lab.database_node() != target {
                self.command(&command.line(target));
            }
        }
        if let Some(release) = release {
            self.model.deployed(self.lab.stack().revision, release);
        }
        if includes(Command::Move) {
            assert_eq!(self.lab.database_node(), target, "the volume has not moved");
            self.model.stale_copies += 1;
        }
        // The backup may have either release, so the model gets a newer one.
        if includes(Command::Backup) {
            self.converge();
            self.back_up("stack backup app");
        }
        Promise::STOPS_DATABASE
    }
}

/// Returns the IDs of the stack's operations, oldest first.
fn operation_ids(lab: &Lab) -> Vec<String> {
    must(lab.manager(), "operation ls -q app").lines().map(str::to_owned).collect()
}

/// Starts an admin's command. Returns once its operation is listed, with the ID, or has ended.
fn begin(lab: &Lab, line: &str) -> (thread::JoinHandle<Output>, Option<String>) {
    until("no operation is running", || operation_ids(lab), Vec::is_empty);
    let running = thread::spawn(lab.ctl(false, line));
    let (ids, _) = until(
        &format!("ctl {line} is listed"),
        || (operation_ids(lab), running.is_finished()),
        |(ids, has_ended)| !ids.is_empty() || *has_ended,
    );
    (running, ids.into_iter().next())
}

fn finish(running: thread::JoinHandle<Output>) -> Output {
    running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Runs the second command during the first, as a deployer if that is allowed. Returns the command
/// that was refused or replaced, if any.
fn run_both(lab: &Lab, [first, second]: [Command; 2], target: usize) -> Vec<Command> {
    let (running, _) = begin(lab, &first.line(target));
    let second_output = lab.ctl(second != Command::Move, &second.line(target))();
    let first_output = finish(running);

    let mut failed = Vec::new();
    for (command, output, other) in [(first, first_output, second), (second, second_output, first)]
    {
        if output.code == 0 {
            continue;
        }
        // The lines before the error name the other operation if the command has only waited.
        let mut lines = output.stderr.lines().filter(|line| !line.starts_with("Waiting for"));
        let is_repeated_move = (command, other) == (Command::Move, Command::Move);
        let names_other = lines.any(|line| {
            line.contains(other.title()) || (is_repeated_move && line.contains("already"))
        });
        assert!(names_other, "{command:?} failed without naming {other:?}: {output:#?}");
        failed.push(command);
    }
    assert!(failed.len() < 2, "both {first:?} and {second:?} have failed");
    failed
}

/// Cancels a command's operation. Returns the command unless it was too late for that.
fn run_and_cancel(lab: &Lab, command: Command, target: usize) -> Vec<Command> {
    let (running, id) = begin(lab, &command.line(target));
    let cancel = id.map(|id| lab.ctl(false, &format!("operation cancel {id}"))());
    let output = finish(running);

    if cancel.as_ref().is_none_or(|cancel| cancel.code != 0) {
        assert_eq!(output.code, 0, "{command:?} failed by itself: {output:#?}\n{cancel:#?}");
        return Vec::new();
    }
    assert_ne!(output.code, 0, "the canceled {command:?} reports success: {output:#?}");
    assert!(output.stderr.contains("canceled by"), "{command:?} names no cancel: {output:#?}");
    vec![command]
}
