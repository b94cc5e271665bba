//! What Docker has and Shoal does not: who types it is told why, or what there is instead.

use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, CommandFactory, Error};

use crate::command::Cli;

/// What is not there: of which command (none: of any), by which names, and why. `docs/cli.md` has the same list.
struct Absent(&'static str, &'static [&'static str], &'static str);

/// Options that make no sense here.
const OPTIONS: &[Absent] = &[
    Absent("", &["--checkpoint", "--checkpoint-dir"], CHECKPOINT),
    Absent("", &["--config-from", "--config-only"], "networks span all nodes and are made once"),
    Absent("", &["--cpu-rt-period", "--cpu-rt-runtime"], "no group here has real time of its own"),
    Absent("", &["--ingress"], "published ports need no network of their own"),
    Absent(
        "",
        &["--ipam-driver", "--ipam-opt"],
        "the managers give addresses; --subnet and --ip-range say which",
    ),
    Absent(
        "",
        &["--isolation", "--cpu-count", "--cpu-percent", "--io-maxbandwidth", "--io-maxiops"],
        "it is for Windows",
    ),
    Absent("", &["--kernel-memory"], "the kernel has it no more"),
    Absent("", &["--link"], "names of other containers go with the one that has them"),
    Absent("", &["--no-descriptions"], "there are none"),
    Absent("", &["--no-prune"], "a layer goes when no image has it any more"),
    Absent("", &["--orchestrator"], "there is one"),
    Absent(
        "",
        &["--platform", "--tree"],
        "an image on a node is for one platform, which \"ctl image inspect\" shows",
    ),
    Absent(
        "",
        &["--skip-interpolation"],
        "what has no value can't be checked; \"ctl stack config --variables\" lists the variables",
    ),
    Absent(
        "",
        &["--storage-opt"],
        "a container's own files have no limit of their own; limit a volume or tmpfs",
    ),
    Absent(
        "",
        &["--use-api-socket"],
        "the agent's socket is mounted with -v /run/shoal/shoal.sock:/run/shoal/shoal.sock",
    ),
    Absent(
        "create",
        &["-a", "--attach"],
        "\"ctl start -a\" attaches to a container that was made before",
    ),
    Absent("network create", &["--scope"], "networks span all nodes and are made once"),
    Absent("pull", &["-a", "--all-tags"], "each tag is pulled by its name"),
    Absent("rm", &["-l"], "names of other containers go with the one that has them"),
    Absent("secret create", &["-d", "--driver"], "the managers keep secrets themselves"),
    Absent(
        "volume",
        &[
            "--availability",
            "--cluster",
            "--group",
            "--limit-bytes",
            "--required-bytes",
            "--scope",
            "--secret",
            "--sharing",
            "--topology-preferred",
            "--topology-required",
            "--type",
        ],
        "a volume is one node's; --opt says where its files are, which may be a share",
    ),
];
const CHECKPOINT: &str = "containers can't be frozen to a file";

/// Commands that are called otherwise, or are somebody else's.
const COMMANDS: &[Absent] = &[
    Absent("", &["buildx"], "\"ctl build\" builds for several platforms too"),
    Absent("", &["checkpoint"], CHECKPOINT),
    Absent("", &["compose", "up"], "\"ctl stack deploy\" runs compose files"),
    Absent("", &["context"], "--host or SHOAL_HOST says which agent is asked"),
    Absent("", &["manifest"], "\"ctl build --platform\" makes an image for several"),
    Absent("", &["plugin"], "there are no plugins"),
    Absent(
        "",
        &["search"],
        "registries can't be searched; Docker's can, at https://hub.docker.com/search",
    ),
    Absent(
        "",
        &["swarm"],
        "\"ctl cluster\" is about the cluster, which each agent begins with or joins",
    ),
    Absent("", &["trust"], "the agent's configuration says which images need a signature"),
    Absent("volume", &["update"], "a volume stays as it was made"),
];

/// With the reason, where there is one. `words`: as typed.
pub(crate) fn explained(error: Error, words: &[OsString]) -> Error {
    let (kind, about, known) = match error.kind() {
        ErrorKind::UnknownArgument => {
            (ErrorKind::UnknownArgument, ContextKind::InvalidArg, OPTIONS)
        }
        ErrorKind::InvalidSubcommand => {
            (ErrorKind::InvalidSubcommand, ContextKind::InvalidSubcommand, COMMANDS)
        }
        _ => return error,
    };
    let Some(ContextValue::String(typed)) = error.get(about) else { return error };
    let typed = typed.split('=').next().unwrap_or_default();
    let command = command(words);
    let is_of = |of: &str| {
        let rest = command.strip_prefix(of);
        of.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    match known.iter().find(|Absent(of, names, _)| names.contains(&typed) && is_of(of)) {
        Some(Absent(.., why)) => Error::raw(kind, format!("there is no {typed} here: {why}\n")),
        None => error,
    }
}

/// The names of the command that was typed, whatever else it is called: `volume` and `ls`.
pub(crate) fn path(root: &Command, words: &[OsString]) -> Vec<String> {
    let mut command = root;
    let mut path = Vec::new();
    let mut words = words.iter().skip(1);
    while let Some(word) = words.next() {
        match word.to_str().and_then(|word| command.find_subcommand(word)) {
            Some(found) => {
                path.push(found.get_name().to_owned());
                command = found;
            }
            // Before it there may be options of all commands, whose values may be called as one.
            None if path.is_empty() => {
                if has_next(root, word) {
                    words.next();
                }
            }
            None => break,
        }
    }
    path
}

/// Whether the next word is an option's value.
fn has_next(root: &Command, word: &OsStr) -> bool {
    let is_it = |arg: &&Arg| {
        let long = arg.get_long().map(|long| format!("--{long}"));
        let short = arg.get_short().map(|short| format!("-{short}"));
        [long, short].iter().flatten().any(|own| word == own.as_str())
    };
    let option = root.get_arguments().find(is_it);
    option.is_some_and(|arg| arg.get_action().takes_values() && !arg.is_require_equals_set())
}

/// `volume create`; `create` is `container create`, as `pull` is `image pull`.
pub(crate) fn command(words: &[OsString]) -> String {
    let path = path(&Cli::command(), words).join(" ");
    ["container ", "image "]
        .iter()
        .find_map(|group| path.strip_prefix(group))
        .unwrap_or(&path)
        .to_owned()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const DOCKER: &str = include_str!("unsupported/docker.txt");
    const DOCS: &str = include_str!("../../../docs/cli.md");

    fn find<'a>(all: &'a Command, words: &[&str]) -> Option<&'a Command> {
        words.iter().try_fold(all, |command, word| command.find_subcommand(word))
    }

    fn has(command: &Command, option: &str) -> bool {
        command.get_arguments().any(|arg| match option.strip_prefix("--") {
            Some(long) => {
                let others = arg.get_all_aliases().unwrap_or_default();
                arg.get_long() == Some(long) || others.contains(&long)
            }
            None => {
                let others = arg.get_all_short_aliases().unwrap_or_default();
                arg.get_short().into_iter().chain(others).any(|own| option.ends_with(own))
            }
        })
    }

    /// What is said of it, after its name.
    fn reason(words: &[&str]) -> Option<String> {
        let line = ["ctl"].iter().chain(words).map(OsString::from);
        let error = Cli::read(line).err()?.to_string();
        let told = error.split_once("there is no ")?.1;
        Some(told.split_once(": ")?.1.trim_end().to_owned())
    }

    #[test]
    fn an_options_value_is_no_command() {
        for (line, name) in [
            ("ctl --config config run --nope", "run"),
            ("ctl -l info container run", "run"),
            ("ctl --stale --config=info volume ls", "volume ls"),
        ] {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(command(&words), name, "{line}");
        }
    }

    #[test]
    fn all_that_docker_names_is_there_or_told() {
        let mut told = BTreeSet::new();
        let mut missing = Vec::new();
        let all = Cli::command();
        let mut note = |words: &[&str]| match reason(words) {
            Some(why) => drop(told.insert(why)),
            None => missing.push(words.join(" ")),
        };
        for line in DOCKER.replace("\n    ", " ").lines().skip(1) {
            let (names, options) = line.split_once(':').unwrap();
            for name in names.split(", ") {
                let words: Vec<&str> = name.split(' ').collect();
                let Some(command) = find(&all, &words) else {
                    note(&words);
                    continue;
                };
                let options = options.split([' ', '/']).filter(|option| !option.is_empty());
                for option in options.filter(|option| !has(command, option)) {
                    note(&[&words[..], &[option]].concat());
                }
            }
        }
        assert!(missing.is_empty(), "neither there nor told: {missing:#?}");
        // Docker's plugins are not in the list.
        let of_plugins = ["buildx", "compose"];
        for Absent(_, names, why) in OPTIONS.iter().chain(COMMANDS) {
            let is_needed = told.contains(*why) || of_plugins.contains(&names[0]);
            assert!(is_needed, "Docker has no {names:?}, or it is there by now");
        }
    }

    #[test]
    fn the_documentation_lists_what_is_not_there() {
        for Absent(of, names, why) in OPTIONS.iter().chain(COMMANDS) {
            let names: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
            let of = if of.is_empty() { String::new() } else { format!("`{of}` ") };
            let line = format!("| {of}{} | {why} |\n", names.join(", "));
            assert!(DOCS.contains(&line), "docs/cli.md lacks this line:\n{line}");
        }
    }
}
