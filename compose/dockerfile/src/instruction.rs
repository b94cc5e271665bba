//! Parses a logical line into an instruction (BuildKit's `instructions/parse.go`).

use std::time::Duration;

use serde::de::IgnoredAny;
use shoal_proto::text::suggest::did_you_mean;
use shoal_proto::units::duration;

use crate::diagnostic::{Diagnostic, SourceLocation, truncated};
use crate::dockerignore::Ignore;
use crate::expandable_string::Expandable;
use crate::flags::Flags;
use crate::heredoc::{Heredoc, Marker};
use crate::logical_line::{Line, Lines};
use crate::memory_budget::{PATTERN_BYTE_COST, instruction_bytes};
use crate::mount::MountOptions;
use crate::{
    Add, Argument, Command, Copy, CopyArgs, HealthCheck, Kind, Network, Pair, Run, tokenize,
};

/// Maximum number of mounts per RUN. Creating the container compares every pair of mounts.
const MAX_MOUNTS: usize = 256;

/// The names of all Dockerfile instructions.
pub(crate) const NAMES: [&str; 18] = [
    "ADD",
    "ARG",
    "CMD",
    "COPY",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "FROM",
    "HEALTHCHECK",
    "LABEL",
    "MAINTAINER",
    "ONBUILD",
    "RUN",
    "SHELL",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
];

/// The JSON form of an instruction has an element that is not a string.
#[derive(Debug, thiserror::Error)]
#[error("a JSON array may contain only strings; put every element in double quotes")]
struct NonStringElement(#[source] serde_json::Error);

/// A line split into its instruction name, flags and arguments.
pub(crate) struct Statement<'a> {
    line: &'a Line,
    /// The instruction name in upper case.
    pub(crate) name: String,
    pub(crate) flags: Flags,
    /// The trimmed text after the flags.
    pub(crate) rest: &'a str,
    /// Byte offset of `rest` in the line.
    at: usize,
    pub(crate) escape: char,
    heredocs: Vec<Heredoc>,
}

impl<'a> Statement<'a> {
    /// Parses `line` from byte offset `from` and consumes its heredocs from `lines`.
    pub(crate) fn read(line: &'a Line, from: usize, lines: &mut Lines) -> Result<Self, Diagnostic> {
        let text = line.text[from..].trim_end();
        let (name, after_name) = tokenize::first(text);
        let flags_start = from + after_name;
        let escape = lines.escape;
        let (options, flags_len) = tokenize::options(&line.text[flags_start..], escape);
        // Any flag may be an `--exclude` pattern, so charge all of them as patterns.
        let reserved = lines.memory.reserve(flags_len * PATTERN_BYTE_COST);
        reserved.map_err(|reason| line.location(from).error(reason.to_string()))?;

        let options = options.into_iter().map(|(at, word)| (line.location(flags_start + at), word));
        let at = flags_start + flags_len;
        let mut statement = Self {
            line,
            name: name.to_ascii_uppercase(),
            flags: Flags::new(options),
            rest: line.text[at..].trim_end(),
            at,
            escape,
            heredocs: Vec::new(),
        };

        if matches!(&statement.name[..], "ADD" | "COPY" | "RUN") && !is_json_array(statement.rest) {
            for marker in Marker::find_all(text) {
                let location = lines.location();
                let content = lines.heredoc(&marker.name, marker.strip_tabs).ok_or_else(|| {
                    let name = truncated(&marker.name);
                    line.location(at).error(format!(
                        "unterminated heredoc <<{name}: expected a line containing only {name}"
                    ))
                })?;
                statement.heredocs.push(Heredoc::new(marker, content, location));
            }
        }
        Ok(statement)
    }

    /// Returns the source location of byte `at` of the arguments.
    pub(crate) fn location(&self, at: usize) -> SourceLocation {
        self.line.location(self.at + at)
    }

    fn error(&self, message: impl Into<String>) -> Diagnostic {
        self.location(0).error(message)
    }

    /// Wraps `raw`, which starts at byte `at` of the arguments, for later variable expansion.
    pub(crate) fn text(&self, at: usize, raw: impl Into<String>) -> Expandable {
        Expandable::new(raw, self.location(at), self.escape)
    }

    /// Returns all argument text as a single required argument.
    fn single_arg(&self) -> Result<Expandable, Diagnostic> {
        if self.rest.is_empty() {
            return Err(self.error(format!("{} needs an argument", self.name)));
        }
        Ok(self.text(0, self.rest))
    }

    /// Parses the arguments as a JSON array or as whitespace-separated words.
    fn args(&self) -> Result<Vec<Expandable>, Diagnostic> {
        let texts: Vec<Expandable> = match self.json_array()? {
            Some(list) => list.into_iter().map(|raw| self.text(0, raw)).collect(),
            None => {
                let words = tokenize::plain(self.rest).into_iter();
                words.map(|(at, raw)| self.text(at, raw)).collect()
            }
        };
        if texts.is_empty() {
            return Err(self.error(format!("{} needs an argument", self.name)));
        }
        Ok(texts)
    }

    fn json_array(&self) -> Result<Option<Vec<String>>, Diagnostic> {
        json_array(self.rest).map_err(|reason| self.error(format!("{}: {reason}", self.name)))
    }

    fn command(&self) -> Result<Command, Diagnostic> {
        Ok(match self.json_array()? {
            Some(list) => Command::Exec(list),
            None if self.rest.is_empty() => Command::Exec(Vec::new()),
            None => Command::Shell(self.rest.to_owned()),
        })
    }
}

/// Parses a JSON array of strings. Returns `None` if `text` is not a JSON array.
fn json_array(text: &str) -> Result<Option<Vec<String>>, NonStringElement> {
    if !is_json_array(text) {
        return Ok(None);
    }
    serde_json::from_str(text).map(Some).map_err(NonStringElement)
}

fn is_json_array(text: &str) -> bool {
    text.starts_with('[') && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Charges the memory for parsing `line`.
pub(crate) fn reserve(line: &Line, lines: &Lines) -> Result<(), Diagnostic> {
    let reserved = lines.memory.reserve(instruction_bytes(&line.text));
    reserved.map_err(|reason| line.location(0).error(reason.to_string()))
}

/// Parses any instruction other than FROM, including its heredocs.
pub(crate) fn read(line: &Line, from: usize, lines: &mut Lines) -> Result<Kind, Diagnostic> {
    let mut statement = Statement::read(line, from, lines)?;
    let name = statement.name.clone();
    let kind = match &name[..] {
        "ADD" => Kind::Add(add(&mut statement)?),
        "ARG" => Kind::Arg(arguments(&statement)?),
        "CMD" => Kind::Cmd(statement.command()?),
        "COPY" => Kind::Copy(copy(&mut statement)?),
        "ENTRYPOINT" => Kind::Entrypoint(statement.command()?),
        "ENV" => Kind::Env(pairs(&statement)?),
        "EXPOSE" => Kind::Expose(statement.args()?),
        "FROM" => return Err(line.location(from).error("FROM is allowed only in Dockerfiles")),
        "HEALTHCHECK" => Kind::HealthCheck(health_check(&mut statement)?),
        "LABEL" => Kind::Label(pairs(&statement)?),
        "MAINTAINER" => Kind::Maintainer(statement.single_arg()?.raw().to_owned()),
        "ONBUILD" => Kind::OnBuild(parse_trigger(&statement, lines)?),
        "RUN" => Kind::Run(run(&mut statement)?),
        "SHELL" => match statement.command()? {
            Command::Exec(list) if !list.is_empty() => Kind::Shell(list),
            _ => {
                return Err(
                    statement.error("expected a JSON array, such as SHELL [\"/bin/bash\", \"-c\"]")
                );
            }
        },
        "STOPSIGNAL" => Kind::StopSignal(statement.single_arg()?),
        "USER" => Kind::User(statement.single_arg()?),
        "VOLUME" => Kind::Volume(statement.args()?),
        "WORKDIR" => Kind::Workdir(statement.single_arg()?),
        _ => {
            let suggestion = did_you_mean(&name, NAMES);
            let message = format!("unknown instruction: {}{suggestion}", truncated(&name));
            return Err(line.location(from).error(message));
        }
    };

    statement.flags.finish(&name)?;
    Ok(kind)
}

/// Validates an ONBUILD trigger and returns its source text.
fn parse_trigger(statement: &Statement<'_>, lines: &mut Lines) -> Result<String, Diagnostic> {
    // Fails if the trigger is missing.
    statement.single_arg()?;

    let line = statement.line;
    let at = statement.at;
    let inner = tokenize::first(statement.rest).0.to_ascii_uppercase();
    if matches!(&inner[..], "ONBUILD" | "FROM" | "MAINTAINER") {
        return Err(statement.error(format!("{inner} is not allowed as an ONBUILD trigger")));
    }

    let begin = lines.location();
    // The result is discarded: planning parses the trigger again, with the memory charged here.
    reserve(line, lines)?;
    read(line, at, lines)?;
    // Any further lines that the parser consumed are the trigger's heredocs.
    let heredocs = begin.text_until(&lines.location());
    Ok(format!("{}\n{heredocs}", statement.rest).trim_end().to_owned())
}

/// Parses `NAME=VALUE …`, or the legacy `NAME VALUE` form in which the value is the rest of the
/// line.
fn pairs(statement: &Statement<'_>) -> Result<Vec<Pair>, Diagnostic> {
    let words = tokenize::quoted(statement.rest, statement.escape);
    let name = &statement.name;
    let Some((_, first)) = words.first() else {
        return Err(statement.error(format!("{name} requires at least one NAME=VALUE pair")));
    };

    if !first.contains('=') {
        let (first, at) = tokenize::first(statement.rest);
        let value = &statement.rest[at..];
        if value.is_empty() {
            let first = truncated(first);
            return Err(
                statement.error(format!("{name} {first} has no value: expected {first}=VALUE"))
            );
        }
        let name = statement.text(0, first);
        return Ok(vec![Pair { name, value: statement.text(at, value), legacy: true }]);
    }

    let pair = |(at, word): (usize, String)| match word.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok(Pair {
            name: statement.text(at, name),
            value: statement.text(at + name.len() + 1, value),
            legacy: false,
        }),
        _ => {
            let word = truncated(&word);
            let hint = "a value with spaces needs quotes";
            Err(statement.location(at).error(format!("{word:?} is not NAME=VALUE: {hint}")))
        }
    };
    words.into_iter().map(pair).collect()
}

fn arguments(statement: &Statement<'_>) -> Result<Vec<Argument>, Diagnostic> {
    let words = tokenize::quoted(statement.rest, statement.escape);
    if words.is_empty() {
        return Err(statement.error("ARG requires NAME or NAME=DEFAULT"));
    }
    let argument = |(at, word): (usize, String)| match word.split_once('=') {
        Some(("", _)) => Err(statement.location(at).error("missing ARG name before =")),
        Some((name, default)) => {
            let default = statement.text(at + name.len() + 1, default);
            Ok(Argument { name: name.to_owned(), default: Some(default) })
        }
        None => Ok(Argument { name: word, default: None }),
    };
    words.into_iter().map(argument).collect()
}

/// Parses the flags, sources and destination that COPY and ADD share.
fn copy_args(statement: &mut Statement<'_>) -> Result<CopyArgs, Diagnostic> {
    let escape = statement.escape;
    let chown = statement.flags.text("chown", escape)?;
    let chmod = statement.flags.text("chmod", escape)?;
    let link = statement.flags.boolean("link")?.unwrap_or(false);
    let exclude = statement.flags.all("exclude")?;
    let location = exclude.first().map(|(location, _)| location.clone());
    let exclude = Ignore::new(exclude.iter().map(|(_, pattern)| &pattern[..]));
    let exclude = exclude.map_err(|error| {
        location.unwrap_or_else(|| statement.location(0)).error(format!("--exclude: {error}"))
    })?;

    let name = &statement.name;
    let mut sources = statement.args()?;
    let destination = sources.pop().filter(|_| !sources.is_empty()).ok_or_else(|| {
        statement
            .error(format!("{name} needs a destination after the source, such as {name} SOURCE /"))
    })?;
    if !is_json_array(statement.rest) {
        if Marker::parse(destination.raw()).is_some() {
            return Err(destination.location().error("a heredoc cannot be the destination"));
        }
        // Heredoc markers are not paths. Their contents are in `heredocs`.
        sources.retain(|source| Marker::parse(source.raw()).is_none());
    }
    let heredocs = std::mem::take(&mut statement.heredocs);
    Ok(CopyArgs { sources, heredocs, destination, chown, chmod, link, exclude })
}

fn copy(statement: &mut Statement<'_>) -> Result<Copy, Diagnostic> {
    let from = statement.flags.one("from")?;
    if let Some((location, _)) = from.as_ref().filter(|(_, from)| from.contains('$')) {
        let message = "--from does not support variables; define an earlier stage with FROM IMAGE AS NAME \
             and use its name";
        return Err(location.error(message));
    }
    let parents = statement.flags.boolean("parents")?.unwrap_or(false);
    Ok(Copy { files: copy_args(statement)?, from: from.map(|(_, from)| from), parents })
}

fn add(statement: &mut Statement<'_>) -> Result<Add, Diagnostic> {
    let checksum = statement.flags.text("checksum", statement.escape)?;
    let keep_git_dir = statement.flags.boolean("keep-git-dir")?;
    let unpack = statement.flags.boolean("unpack")?;
    Ok(Add { files: copy_args(statement)?, checksum, keep_git_dir, unpack })
}

fn run(statement: &mut Statement<'_>) -> Result<Run, Diagnostic> {
    let escape = statement.escape;
    let mounts = statement.flags.all("mount")?;
    if let Some((location, _)) = mounts.get(MAX_MOUNTS) {
        return Err(
            location.error(format!("too many mounts: RUN supports at most {MAX_MOUNTS} mounts"))
        );
    }
    let mounts =
        mounts.into_iter().map(|(location, text)| MountOptions::parse(&text, location, escape));
    let mounts = mounts.collect::<Result<_, _>>()?;

    let network = match statement.flags.one("network")? {
        None => Network::Default,
        Some((location, mode)) => match &mode[..] {
            "default" => Network::Default,
            "none" => Network::None,
            "host" => Network::Host,
            _ => return Err(location.error("invalid --network: expected default, none or host")),
        },
    };
    let insecure = match statement.flags.one("security")? {
        None => false,
        Some((location, mode)) => match &mode[..] {
            "sandbox" => false,
            "insecure" => true,
            _ => return Err(location.error("invalid --security: expected sandbox or insecure")),
        },
    };
    if let Some((location, _)) = statement.flags.all("device")?.first() {
        return Err(location.error("--device is not supported in builds, only by `ctl run`"));
    }

    // As in BuildKit, a bare RUN runs the shell with an empty command.
    let command = match statement.rest.is_empty() {
        true => Command::Shell(String::new()),
        false => statement.command()?,
    };
    if command == Command::Exec(Vec::new()) {
        return Err(statement.error("RUN needs a command"));
    }
    let heredocs = std::mem::take(&mut statement.heredocs);
    Ok(Run { command, heredocs, mounts, network, insecure })
}

fn health_check(statement: &mut Statement<'_>) -> Result<HealthCheck, Diagnostic> {
    let mut duration_flag = |name| match statement.flags.one(name)? {
        None => Ok(Duration::ZERO),
        Some((location, text)) => match duration::parse(&text) {
            Ok(time) if time.is_zero() || time >= Duration::from_millis(1) => Ok(time),
            Ok(_) => Err(location.error(format!("--{name} cannot be less than a millisecond"))),
            Err(error) => Err(location.error(format!("--{name}: {error}"))),
        },
    };
    let mut check = HealthCheck {
        test: None,
        interval: duration_flag("interval")?,
        timeout: duration_flag("timeout")?,
        start_period: duration_flag("start-period")?,
        start_interval: duration_flag("start-interval")?,
        retries: 0,
    };

    if let Some((location, text)) = statement.flags.one("retries")? {
        check.retries = text.parse().map_err(|_| location.error("--retries needs a number"))?;
    }

    let (kind, at) = tokenize::first(statement.rest);
    let kind = kind.to_ascii_uppercase();
    let command = &statement.rest[at..];
    let test =
        json_array(command).map_err(|reason| statement.location(at).error(reason.to_string()))?;
    match (&kind[..], test) {
        // NONE takes neither a command nor flags, and leaves `test` unset.
        ("NONE", _) if command.is_empty() && check == HealthCheck::default() => {}
        ("CMD", Some(list)) if !list.is_empty() => check.test = Some(Command::Exec(list)),
        ("CMD", None) if !command.is_empty() => {
            check.test = Some(Command::Shell(command.to_owned()));
        }
        _ => {
            return Err(statement
                .error("expected HEALTHCHECK CMD followed by a command, or HEALTHCHECK NONE"));
        }
    }
    Ok(check)
}
