//! Lint rules that depend on the preceding instructions of a stage.

use std::collections::BTreeMap;

use shoal_proto::text::suggest::did_you_mean;

use super::WarningLog;
use crate::diagnostic::{SourceLocation, truncated};
use crate::path::clean;
use crate::{
    Command, CopyArgs, Dockerfile, Expandable, Ignore, Instruction, Kind, Origin, Pair, Plan,
    RunConfig, StageState,
};

/// Words that mark a variable name as a secret, unless the name also contains one of
/// `NON_SECRET_WORDS`.
const SECRET_WORDS: [&str; 10] = [
    "apikey",
    "auth",
    "credential",
    "credentials",
    "key",
    "password",
    "pword",
    "passwd",
    "secret",
    "token",
];
const NON_SECRET_WORDS: [&str; 3] = ["public", "file", "version"];

/// Lint state accumulated while walking a stage.
struct StageLinter<'a> {
    state: StageState,
    /// Whether all variables are known, including those of the base image.
    all_vars_known: bool,
    has_workdir: bool,
    /// The latest CMD, ENTRYPOINT and HEALTHCHECK by instruction name. Only the last of each takes
    /// effect.
    last: BTreeMap<&'static str, &'a Instruction>,
}

/// Lints the stages that the target requires. `bases` holds the known base image configs, by stage
/// index.
pub(super) fn check(
    file: &Dockerfile,
    plan: &Plan,
    bases: &BTreeMap<usize, RunConfig>,
    ignore: Option<&Ignore>,
    log: &mut WarningLog<'_>,
) {
    let globals = plan.globals.for_dry_run();
    let mut linted_stages: BTreeMap<usize, StageLinter<'_>> = BTreeMap::new();
    for &number in plan.order.iter().filter(|number| !plan.stages[**number].is_replaced) {
        let stage = &file.stages[number];
        let parent = match plan.stages[number].base {
            Origin::Stage(base) => linted_stages.get(&base),
            _ => None,
        };

        let config = bases.get(&number);
        let (state, all_vars_known) = match parent {
            Some(parent) => (parent.state.inherit(stage), parent.all_vars_known),
            None => {
                let state = StageState::new(&globals, config.cloned().unwrap_or_default());
                let is_known = config.is_some() || plan.stages[number].base == Origin::Scratch;
                // Charge the memory budget, as `inherit` does.
                let charged = state.count(0, &stage.location);
                (charged.map(|()| state), is_known)
            }
        };

        // The builder reports this error.
        let Ok(state) = state else { return };
        let has_workdir = parent.is_some_and(|parent| parent.has_workdir);
        let mut linter = StageLinter { state, all_vars_known, has_workdir, last: BTreeMap::new() };

        let triggers = linter.state.take_triggers(stage).unwrap_or_default();
        let mut is_valid = triggers.iter().all(|trigger| linter.state.apply(trigger).is_ok());
        for instruction in &stage.instructions {
            // The stage is invalid from here on. The builder reports the error.
            if !is_valid {
                break;
            }
            linter.check(instruction, ignore, log);
            is_valid = linter.state.apply(instruction).is_ok();
        }
        linted_stages.insert(number, linter);
    }
}

impl<'a> StageLinter<'a> {
    fn check(
        &mut self,
        instruction: &'a Instruction,
        ignore: Option<&Ignore>,
        log: &mut WarningLog<'_>,
    ) {
        let place = &instruction.location;
        let comments = &instruction.comments[..];
        self.check_variables(instruction, log);

        match &instruction.kind {
            Kind::Add(add) => {
                check_ignored_sources(&self.state, &add.files, "ADD", ignore, comments, log)
            }
            Kind::Copy(copy) if copy.from.is_none() => {
                check_ignored_sources(&self.state, &copy.files, "COPY", ignore, comments, log);
            }
            Kind::Arg(arguments) => {
                for argument in arguments {
                    check_secret_name("ARG", &argument.name, place, comments, log);
                }
            }
            Kind::Env(pairs) => {
                for pair in pairs {
                    check_secret_name("ENV", pair.name.raw(), pair.name.location(), comments, log);
                }
                check_legacy_format("ENV", pairs, comments, log);
            }
            Kind::Label(pairs) => check_legacy_format("LABEL", pairs, comments, log),
            Kind::Cmd(command) => self.check_command("CMD", command, instruction, log),
            Kind::Entrypoint(command) => {
                self.check_command("ENTRYPOINT", command, instruction, log)
            }
            Kind::HealthCheck(_) => self.check_unique("HEALTHCHECK", instruction, log),
            Kind::Maintainer(_) => log.warn("MaintainerDeprecated", place, comments, || {
                "MAINTAINER is deprecated; use LABEL org.opencontainers.image.authors=… instead"
                    .to_owned()
            }),
            Kind::Expose(ports) => {
                for text in ports {
                    for port in text.words(self.state.scope()).unwrap_or_default() {
                        check_exposed_port(&port, text.location(), comments, log);
                    }
                }
            }
            Kind::Workdir(text) => self.check_workdir(text, comments, log),
            _ => {}
        }
    }

    fn check_workdir(&mut self, text: &Expandable, comments: &[String], log: &mut WarningLog<'_>) {
        let path = text.expand(self.state.scope()).unwrap_or_default();
        if !self.has_workdir && !path.starts_with('/') {
            log.warn("WorkdirRelativePath", text.location(), comments, || {
                let path = truncated(&path);
                format!(
                    "relative path {path:?} depends on the base image's working directory; use \
                     /{path}"
                )
            });
        }
        self.has_workdir = true;
    }

    fn check_variables(&self, instruction: &Instruction, log: &mut WarningLog<'_>) {
        if !self.all_vars_known {
            return;
        }
        let scope = self.state.scope();
        for (place, names) in instruction.kind.variables() {
            for name in names.iter().filter(|name| !scope.is_declared(name)) {
                log.warn("UndefinedVar", place, &instruction.comments, || {
                    let suggestion = did_you_mean(name, scope.names());
                    format!("undefined variable ${}{suggestion}", truncated(name))
                });
            }
        }
    }

    fn check_command(
        &mut self,
        name: &'static str,
        command: &Command,
        instruction: &'a Instruction,
        log: &mut WarningLog<'_>,
    ) {
        self.check_unique(name, instruction, log);
        let shell = self.state.config().get("Shell").and_then(|shell| shell.as_array());
        let has_shell = shell.is_some_and(|words| !words.is_empty());
        if matches!(command, Command::Shell(_)) && !has_shell {
            log.warn("JSONArgsRecommended", &instruction.location, &instruction.comments, || {
                format!(
                    "in shell form the process receives no signals and cannot stop gracefully; \
                     use {name} [\"PROGRAM\", \"ARGUMENT\"]"
                )
            });
        }
    }

    fn check_unique(
        &mut self,
        name: &'static str,
        instruction: &'a Instruction,
        log: &mut WarningLog<'_>,
    ) {
        if let Some(before) = self.last.insert(name, instruction) {
            log.warn("MultipleInstructionsDisallowed", &before.location, &before.comments, || {
                let line = instruction.location.line();
                format!("this {name} has no effect because line {line} overrides it")
            });
        }
    }
}

fn check_secret_name(
    kind: &str,
    name: &str,
    place: &SourceLocation,
    comments: &[String],
    log: &mut WarningLog<'_>,
) {
    let has_any_word = |words: &[&str]| {
        name.split('_').any(|part| words.iter().any(|word| part.eq_ignore_ascii_case(word)))
    };
    if has_any_word(&SECRET_WORDS) && !has_any_word(&NON_SECRET_WORDS) {
        log.warn("SecretsUsedInArgOrEnv", place, comments, || {
            let name = truncated(name);
            format!(
                "{kind} {name} is readable by anyone who has the image; use RUN \
                 --mount=type=secret,id={name}"
            )
        });
    }
}

fn check_legacy_format(kind: &str, pairs: &[Pair], comments: &[String], log: &mut WarningLog<'_>) {
    for pair in pairs.iter().filter(|pair| pair.legacy) {
        log.warn("LegacyKeyValueFormat", pair.name.location(), comments, || {
            format!(
                "the space-separated format is deprecated; use {kind} {}=VALUE",
                truncated(pair.name.raw())
            )
        });
    }
}

fn check_exposed_port(
    port: &str,
    place: &SourceLocation,
    comments: &[String],
    log: &mut WarningLog<'_>,
) {
    if port.split_once('/').is_some_and(|(_, protocol)| protocol.contains(char::is_uppercase)) {
        log.warn("ExposeProtoCasing", place, comments, || {
            format!("the protocol of {:?} should be in lower case", truncated(port))
        });
    }
    if port.contains(':') {
        log.warn("ExposeInvalidFormat", place, comments, || {
            format!(
                "EXPOSE takes only a container port; remove the host address and port from {:?}",
                truncated(port)
            )
        });
    }
}

/// Warns about COPY and ADD sources that `.dockerignore` excludes.
fn check_ignored_sources(
    state: &StageState,
    files: &CopyArgs,
    kind: &str,
    ignore: Option<&Ignore>,
    comments: &[String],
    log: &mut WarningLog<'_>,
) {
    let Some(ignore) = ignore else { return };
    let has_exceptions = ignore.has_exceptions();
    for text in &files.sources {
        let source = text.expand(state.scope()).unwrap_or_default();
        if source.contains("://") || source.starts_with("git@") {
            continue;
        }

        let path = clean(&source);
        let path = path.trim_start_matches('/');
        let is_ignored = match path {
            "" | "." => ignore.has_catch_all() && !has_exceptions,
            // The wildcard may match a path that a `!` rule re-includes.
            path if has_exceptions && path.contains(['*', '?', '[']) => false,
            path => ignore.ignores_all_of(path),
        };
        if is_ignored {
            log.warn("CopyIgnoredFile", text.location(), comments, || {
                format!("{kind} source {:?} is excluded by .dockerignore", truncated(path))
            });
        }
    }
}
