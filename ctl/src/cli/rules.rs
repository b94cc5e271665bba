//! Refuses flags that would mislead on a command, and warns about those that have no effect.
//!
//! `docs/reference/command-rules.md` has the rules that all commands follow, and the tests of this
//! module enforce them on the whole command tree.

#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{ArgMatches, Error};

/// Options that users put after the image by mistake, and that few entrypoints take first.
const MISPLACED_OPTIONS: &[&str] =
    &["-it", "-ti", "-p", "--publish", "--name", "--rm", "--replicas"];

/// The last words of the commands that describe objects, which `--format json` must cover.
const REPORT_VERBS: &[&str] = &[
    "alerts",
    "check",
    "df",
    "du",
    "events",
    "files",
    "history",
    "images",
    "info",
    "inspect",
    "ls",
    "plan",
    "ps",
    "runs",
    "services",
    "sessions",
    "show",
    "silences",
    "snapshots",
    "stats",
    "status",
    "top",
    "verify",
    "version",
    "whoami",
];

/// The last words of the other commands that change no object. They print or relay data that has
/// its own format.
const DATA_VERBS: &[&str] = &[
    "attach",
    "ca",
    "cat",
    "completion",
    "config",
    "cp",
    "dashboard",
    "diff",
    "docker-env",
    "exec",
    "export",
    "join-token",
    "key",
    "logs",
    "port",
    "port-forward",
    "save",
    "unlock-key",
    "wait",
    "webhook",
];

/// The commands for which `--timeout` does more than end the wait that `--detach` skips.
const TIMEOUT_WITH_DETACH: &[&str] = &["node drain", "stack source update", "volume restore"];

/// The effect of a command on the cluster's objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    Report,
    Data,
    Change,
}

impl Effect {
    /// Classifies the command at `path`, such as `volume ls`.
    fn of(path: &str) -> Self {
        let verb = path.rsplit(' ').next().unwrap_or_default();
        match path {
            "volume verify" => Self::Change,
            "cluster backup" => Self::Data,
            _ if REPORT_VERBS.contains(&verb) => Self::Report,
            _ if DATA_VERBS.contains(&verb) => Self::Data,
            _ => Self::Change,
        }
    }
}

/// The invoked command and its arguments.
struct Invocation<'a> {
    /// The names of the subcommands, such as `volume ls`, with aliases resolved.
    path: String,
    matches: &'a ArgMatches,
}

impl<'a> Invocation<'a> {
    fn new(mut matches: &'a ArgMatches) -> Self {
        let mut names = Vec::new();
        while let Some((name, inner)) = matches.subcommand() {
            names.push(name);
            matches = inner;
        }
        Self { path: names.join(" "), matches }
    }

    /// Returns whether the command has the boolean flag `id`, and it is true.
    fn is_set(&self, id: &str) -> bool {
        matches!(self.matches.try_get_one::<bool>(id), Ok(Some(true)))
    }

    /// Returns whether the command has the option `id`, and it is on the command line.
    fn is_given(&self, id: &str) -> bool {
        self.matches.ids().any(|known| known.as_str() == id)
            && self.matches.value_source(id) == Some(ValueSource::CommandLine)
    }

    /// Returns whether a read's `--quiet`, which selects the IDs, loses against its `--format`.
    fn is_quiet_overridden(&self) -> bool {
        let is_list = Effect::of(&self.path) == Effect::Report && self.path != "stack plan";
        if !is_list || !self.is_set("quiet") || !self.is_given("format") {
            return false;
        }
        let mut formats = self.matches.get_raw("format").into_iter().flatten();
        formats.any(|format| format != "table")
    }

    /// Returns the first word of the container's command, if it seems to be meant for `ctl`.
    fn misplaced_option(&self) -> Option<&str> {
        if !["run", "create", "exec"].iter().any(|verb| self.path.ends_with(verb)) {
            return None;
        }
        let mut words = self.matches.try_get_many::<String>("words").ok()??;
        let first = words.nth(1)?.as_str();

        // An image's entrypoint may take options, but the command of `exec` names a program.
        let is_no_program = self.path.ends_with("exec") && first.starts_with('-') && first != "--";
        (is_no_program || MISPLACED_OPTIONS.contains(&first)).then_some(first)
    }

    fn is_timeout_unused(&self) -> bool {
        let is_from_git = self.path == "stack deploy"
            && ["git", "like", "follow"].iter().any(|id| self.is_given(id));
        let is_used_by_leader = self.is_set("rollback_on_failure") || is_from_git;
        let is_used = is_used_by_leader || TIMEOUT_WITH_DETACH.contains(&self.path.as_str());
        self.is_set("detach") && self.is_given("timeout") && !is_used
    }
}

/// Checks the flags of the command line `words`, which was parsed into `matches`. Returns a warning
/// for each flag that has no effect.
///
/// # Errors
///
/// Returns a usage error if a flag seems to limit what the command does, but would not.
pub(crate) fn check(words: &[OsString], matches: &ArgMatches) -> Result<Vec<String>, Error> {
    let invocation = Invocation::new(matches);
    let path = &invocation.path;
    let effect = Effect::of(path);
    let mut warnings = Vec::new();

    if invocation.is_set("stale") {
        refuse_misleading_stale(path, precedes_command(words, path, "--stale"))?;
        if effect == Effect::Change {
            warnings.push(format!("--stale applies only to reads, not to what \"{path}\" changes"));
        }
    }
    if invocation.is_set("yes") && effect != Effect::Change {
        warnings.push(format!("--yes has no effect, because \"{path}\" never asks"));
    }
    if invocation.is_timeout_unused() {
        warnings
            .push("--timeout with --detach limits only the wait for other operations".to_owned());
    }
    if invocation.is_quiet_overridden() {
        warnings.push("--quiet has no effect with --format".to_owned());
    }
    if let Some(option) = invocation.misplaced_option() {
        warnings.push(format!(
            "{option} is passed to the container; put the options of \"{path}\" before the name"
        ));
    }
    Ok(warnings)
}

/// Returns how long a command may wait for another operation: its `--timeout` if that is on the
/// command line, or else zero for no limit of its own.
pub(crate) fn turn_timeout(matches: &ArgMatches) -> Duration {
    let invocation = Invocation::new(matches);
    // Without `--detach`, the flag has another meaning, such as the grace period of `stop`.
    let can_detach = invocation.matches.ids().any(|id| id.as_str() == "detach");
    if !can_detach || !invocation.is_given("timeout") {
        return Duration::ZERO;
    }
    let timeout = invocation.matches.try_get_one::<Duration>("timeout");
    timeout.ok().flatten().copied().unwrap_or_default()
}

/// Returns whether `flag` comes before the first word of the command at `path`.
fn precedes_command(words: &[OsString], path: &str, flag: &str) -> bool {
    let first = path.split(' ').next().unwrap_or_default();
    let mut before = words.iter().skip(1).take_while(|word| *word != first);
    before.any(|word| word.to_string_lossy().starts_with(flag))
}

/// Refuses the global `--stale` where it reads as "only the stale objects".
fn refuse_misleading_stale(path: &str, precedes_command: bool) -> Result<(), Error> {
    let is_prune = path.ends_with("prune");
    let is_about_volumes = path.starts_with("volume ");
    let looks_like_own_flag =
        !precedes_command && (is_about_volumes || Effect::of(path) == Effect::Change);
    if !is_prune && !looks_like_own_flag {
        return Ok(());
    }

    let advice = match path {
        "volume ls" | "volume prune" => "to select stale copies, use --filter stale=true",
        _ if Effect::of(path) == Effect::Change => "omit it",
        _ => "for that, put it before the command",
    };
    let message = format!(
        "--stale selects nothing for \"{path}\", it only allows reads without a leader; {advice}\n"
    );
    Err(Error::raw(ErrorKind::ArgumentConflict, message))
}

/// Replaces clap's error for an unknown `--dry-run`. Its tip, `-- --dry-run`, would run the command.
pub(crate) fn explain_dry_run(error: Error) -> Error {
    let is_dry_run = matches!(
        error.get(ContextKind::InvalidArg),
        Some(ContextValue::String(flag)) if flag.starts_with("--dry-run")
    );
    if error.kind() != ErrorKind::UnknownArgument || !is_dry_run {
        return error;
    }
    Error::raw(ErrorKind::ArgumentConflict, "this command has no --dry-run; nothing was changed\n")
}
