//! Lint rules that depend on the preceding instructions of a stage.

use std::collections::BTreeMap;

use shoal_proto::text::suggest::did_you_mean;

use super::Log;
use crate::diagnostic::{Place, shortened};
use crate::path::clean;
use crate::stage_state::texts;
use crate::{
    Command, Dockerfile, Files, Ignore, Instruction, Kind, Origin, Pair, Plan, RunConfig,
    StageState,
};

/// Words that mark a variable name as a secret, unless the name also contains one of `NO_SECRETS`.
const SECRETS: [&str; 10] = [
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
const NO_SECRETS: [&str; 3] = ["public", "file", "version"];

/// Lint state accumulated while walking a stage.
#[derive(Clone)]
struct Seen<'a> {
    state: StageState,
    /// Whether all variables are known, including those of the base image.
    is_known: bool,
    has_folder: bool,
    /// The latest CMD, ENTRYPOINT and HEALTHCHECK by instruction name. Only the last of each takes
    /// effect.
    last: BTreeMap<&'static str, &'a Instruction>,
}

pub(super) fn check(
    file: &Dockerfile,
    plan: &Plan,
    bases: &BTreeMap<usize, RunConfig>,
    ignore: Option<&Ignore>,
    log: &mut Log<'_>,
) {
    let mut done: BTreeMap<usize, Seen<'_>> = BTreeMap::new();
    for &number in plan.order.iter().filter(|number| !plan.stages[**number].is_replaced) {
        let stage = &file.stages[number];
        let above = match plan.stages[number].base {
            Origin::Stage(base) => done.get(&base),
            _ => None,
        };
        let config = bases.get(&number);
        let mut seen = match above {
            Some(above) => {
                Seen { state: above.state.inherit(), last: BTreeMap::new(), ..above.clone() }
            }
            None => Seen {
                state: StageState::new(&plan.globals, config.cloned().unwrap_or_default()),
                is_known: config.is_some() || plan.stages[number].base == Origin::Scratch,
                has_folder: false,
                last: BTreeMap::new(),
            },
        };
        // The builder reports this error.
        if seen.state.count(0, &stage.place).is_err() {
            continue;
        }
        let triggers = seen.state.take_triggers(stage).unwrap_or_default();
        let mut goes_on = triggers.iter().all(|trigger| seen.state.apply(trigger).is_ok());
        for instruction in &stage.instructions {
            // The stage is invalid from here on. The builder reports the error.
            if !goes_on {
                break;
            }
            seen.check(instruction, ignore, log);
            goes_on = seen.state.apply(instruction).is_ok();
        }
        done.insert(number, seen);
    }
}

impl<'a> Seen<'a> {
    fn check(&mut self, instruction: &'a Instruction, ignore: Option<&Ignore>, log: &mut Log<'_>) {
        let (place, comments) = (&instruction.place, &instruction.comments[..]);
        self.variables(instruction, log);
        match &instruction.kind {
            Kind::Add(add) => ignored(&self.state, &add.files, "ADD", ignore, comments, log),
            Kind::Copy(copy) if copy.from.is_none() => {
                ignored(&self.state, &copy.files, "COPY", ignore, comments, log);
            }
            Kind::Arg(arguments) => {
                for argument in arguments {
                    secret("ARG", &argument.name, place, comments, log);
                }
            }
            Kind::Env(pairs) => {
                for pair in pairs {
                    secret("ENV", pair.name.raw(), pair.name.place(), comments, log);
                }
                legacy("ENV", pairs, comments, log);
            }
            Kind::Label(pairs) => legacy("LABEL", pairs, comments, log),
            Kind::Cmd(command) => self.command("CMD", command, instruction, log),
            Kind::Entrypoint(command) => self.command("ENTRYPOINT", command, instruction, log),
            Kind::HealthCheck(_) => self.once("HEALTHCHECK", instruction, log),
            Kind::Maintainer(_) => log.warn("MaintainerDeprecated", place, comments, || {
                "MAINTAINER is deprecated; use LABEL org.opencontainers.image.authors=… instead".to_owned()
            }),
            Kind::Expose(ports) => {
                for text in ports {
                    let ports = text.words(self.state.scope()).unwrap_or_default();
                    ports.iter().for_each(|port| exposed(port, text.place(), comments, log));
                }
            }
            Kind::Workdir(text) => {
                let path = text.expand(self.state.scope()).unwrap_or_default();
                if !self.has_folder && !path.starts_with('/') {
                    log.warn("WorkdirRelativePath", text.place(), comments, || {
                        let path = shortened(&path);
                        format!("relative path {path:?} depends on the base image's working \
                             directory; use /{path}")
                    });
                }
                self.has_folder = true;
            }
            _ => {}
        }
    }

    fn variables(&self, instruction: &Instruction, log: &mut Log<'_>) {
        if !self.is_known {
            return;
        }
        let scope = self.state.scope();
        for (place, names) in instruction.kind.variables() {
            for name in names.iter().filter(|name| !scope.knows(name)) {
                log.warn("UndefinedVar", place, &instruction.comments, || {
                    let near = did_you_mean(name, scope.names());
                    format!("undefined variable ${}{near}", shortened(name))
                });
            }
        }
    }

    fn command(
        &mut self,
        name: &'static str,
        command: &Command,
        instruction: &'a Instruction,
        log: &mut Log<'_>,
    ) {
        self.once(name, instruction, log);
        let has_shell = !texts(self.state.config(), "Shell").is_empty();
        if matches!(command, Command::Shell(_)) && !has_shell {
            log.warn("JSONArgsRecommended", &instruction.place, &instruction.comments, || {
                format!(
                    "in shell form the process receives no signals and cannot stop gracefully; \
                     use {name} [\"PROGRAM\", \"ARGUMENT\"]"
                )
            });
        }
    }

    fn once(&mut self, name: &'static str, instruction: &'a Instruction, log: &mut Log<'_>) {
        if let Some(before) = self.last.insert(name, instruction) {
            log.warn("MultipleInstructionsDisallowed", &before.place, &before.comments, || {
                let line = instruction.place.line();
                format!("this {name} has no effect because line {line} overrides it")
            });
        }
    }
}

fn secret(kind: &str, name: &str, place: &Place, comments: &[String], log: &mut Log<'_>) {
    let has = |parts: &[&str]| {
        name.split('_').any(|own| parts.iter().any(|part| own.eq_ignore_ascii_case(part)))
    };
    if has(&SECRETS) && !has(&NO_SECRETS) {
        log.warn("SecretsUsedInArgOrEnv", place, comments, || {
            let name = shortened(name);
            format!("{kind} {name} is readable by anyone who has the image; use RUN \
                 --mount=type=secret,id={name}")
        });
    }
}

fn legacy(kind: &str, pairs: &[Pair], comments: &[String], log: &mut Log<'_>) {
    for pair in pairs.iter().filter(|pair| pair.legacy) {
        log.warn("LegacyKeyValueFormat", pair.name.place(), comments, || {
            format!("the space-separated format is deprecated; use {kind} {}=VALUE", shortened(pair.name.raw()))
        });
    }
}

fn exposed(port: &str, place: &Place, comments: &[String], log: &mut Log<'_>) {
    if port.split_once('/').is_some_and(|(_, protocol)| protocol.contains(char::is_uppercase)) {
        log.warn("ExposeProtoCasing", place, comments, || {
            format!("the protocol of {:?} should be in lower case", shortened(port))
        });
    }
    if port.contains(':') {
        log.warn("ExposeInvalidFormat", place, comments, || {
            format!(
                "EXPOSE takes only a container port; remove the host address and port from {:?}",
                shortened(port)
            )
        });
    }
}

/// Warns about COPY and ADD sources that `.dockerignore` excludes.
fn ignored(
    state: &StageState,
    files: &Files,
    kind: &str,
    ignore: Option<&Ignore>,
    comments: &[String],
    log: &mut Log<'_>,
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
            "" | "." => ignore.has_all() && !has_exceptions,
            // The wildcard may match a path that a `!` rule re-includes.
            path if has_exceptions && path.contains(['*', '?', '[']) => false,
            path => ignore.ignores_all_of(path),
        };
        if is_ignored {
            log.warn("CopyIgnoredFile", text.place(), comments, || {
                format!("{kind} source {:?} is excluded by .dockerignore", shortened(path))
            });
        }
    }
}
