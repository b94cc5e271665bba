//! Explains unsupported Docker commands and options, and suggests alternatives.

use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, CommandFactory, Error};

use crate::command::Cli;

/// An unsupported feature: its parent command (empty for any), its names and the explanation.
/// `docs/reference/docker-differences.md` must list the same entries.
struct Unsupported(&'static str, &'static [&'static str], &'static str);

/// Unsupported Docker options.
const OPTIONS: &[Unsupported] = &[
    Unsupported("", &["--checkpoint", "--checkpoint-dir"], CHECKPOINT),
    Unsupported(
        "",
        &["--config-from", "--config-only"],
        "networks are created once and span all nodes",
    ),
    Unsupported(
        "",
        &["--cpu-rt-period", "--cpu-rt-runtime"],
        "container cgroups have no real-time CPU budget",
    ),
    Unsupported("", &["--ingress"], "published ports do not need an ingress network"),
    Unsupported(
        "",
        &["--ipam-driver", "--ipam-opt"],
        "the managers allocate addresses; use --subnet and --ip-range",
    ),
    Unsupported(
        "",
        &["--isolation", "--cpu-count", "--cpu-percent", "--io-maxbandwidth", "--io-maxiops"],
        "it applies only to Windows",
    ),
    Unsupported("", &["--kernel-memory"], "the kernel has removed this limit"),
    Unsupported("", &["--link"], "links are removed with the container that defines them"),
    Unsupported("", &["--no-descriptions"], "completions have no descriptions"),
    Unsupported("", &["--no-prune"], "layers are always removed when no image uses them"),
    Unsupported("", &["--orchestrator"], "there is only one orchestrator"),
    Unsupported(
        "",
        &["--platform", "--tree"],
        "a node stores an image for one platform; see \"ctl image inspect\"",
    ),
    Unsupported(
        "",
        &["--skip-interpolation"],
        "validation requires interpolation; use \"ctl stack config --variables\" to list the \
         variables",
    ),
    Unsupported(
        "",
        &["--storage-opt"],
        "the container's writable layer cannot be limited; limit a volume or tmpfs instead",
    ),
    Unsupported(
        "",
        &["--use-api-socket"],
        "mount the socket with -v /var/run/docker.sock:/var/run/docker.sock",
    ),
    Unsupported(
        "create",
        &["-a", "--attach"],
        "use \"ctl start -a\" to attach after creating the container",
    ),
    Unsupported("manifest", &["--insecure"], "configure insecure registries in agent.toml"),
    Unsupported(
        "manifest create",
        &["-a", "--amend"],
        "list all images; an existing list is replaced",
    ),
    Unsupported("manifest push", &["-p", "--purge"], "remove the local list with \"ctl image rm\""),
    Unsupported("network create", &["--scope"], "networks are created once and span all nodes"),
    Unsupported("pull", &["-a", "--all-tags"], "pull each tag by name"),
    Unsupported("rm", &["-l"], "links are removed with the container that defines them"),
    Unsupported(
        "secret create",
        &["-d", "--driver"],
        "the managers store secrets without external drivers",
    ),
    Unsupported(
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
        "volumes are local to a node; use --opt to mount shared storage",
    ),
    Unsupported(
        "context create",
        &["--docker", "--from"],
        "pass the URLs of the managers as arguments",
    ),
];
const CHECKPOINT: &str = "containers cannot be checkpointed";

/// Docker commands that are unsupported or have a different name.
const COMMANDS: &[Unsupported] = &[
    Unsupported("", &["buildx"], "use \"ctl build\", which supports multi-platform builds"),
    Unsupported("", &["checkpoint"], CHECKPOINT),
    Unsupported("", &["compose", "up"], "use \"ctl stack deploy\" to run compose files"),
    Unsupported(
        "context",
        &["export", "import", "inspect", "update"],
        "each context is a file in ~/.config/shoal/contexts that you can read, edit and copy",
    ),
    Unsupported("", &["plugin"], "there is no plugin system"),
    Unsupported("", &["search"], "search Docker Hub at https://hub.docker.com/search"),
    Unsupported(
        "",
        &["swarm"],
        "use \"ctl cluster\", as in \"ctl cluster join-token\"; every agent creates or joins a \
         cluster when it starts",
    ),
    Unsupported("", &["trust"], "configure signature requirements in the agent's configuration"),
    Unsupported("manifest", &["annotate"], "each image's platform is read from its configuration"),
    Unsupported("manifest", &["inspect", "rm"], "use \"ctl image inspect\" and \"ctl image rm\""),
    Unsupported("volume", &["update"], "volumes cannot be changed after creation"),
];

/// Replaces a clap error about a known Docker option or command with an explanation. `words` is the
/// raw command line.
pub(crate) fn explain(error: Error, words: &[OsString]) -> Error {
    let (kind, context_kind, known) = match error.kind() {
        ErrorKind::UnknownArgument => {
            (ErrorKind::UnknownArgument, ContextKind::InvalidArg, OPTIONS)
        }
        ErrorKind::InvalidSubcommand => {
            (ErrorKind::InvalidSubcommand, ContextKind::InvalidSubcommand, COMMANDS)
        }
        _ => return error,
    };
    let Some(ContextValue::String(typed)) = error.get(context_kind) else { return error };
    let typed = typed.split('=').next().unwrap_or_default();

    let command = command(words);
    let applies_to = |parent: &str| {
        let rest = command.strip_prefix(parent);
        parent.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    match known
        .iter()
        .find(|Unsupported(parent, names, _)| names.contains(&typed) && applies_to(parent))
    {
        Some(Unsupported(.., explanation)) => {
            Error::raw(kind, format!("{typed} is not supported: {explanation}\n"))
        }
        None => error,
    }
}

/// Returns the canonical subcommand names on a command line, such as `volume` and `ls`, with
/// aliases resolved.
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
            // Skip global options and their values, which may look like command names.
            None if path.is_empty() => {
                if consumes_next_arg(root, word) {
                    words.next();
                }
            }
            None => break,
        }
    }
    path
}

/// Returns whether `word` is a global option that consumes the next argument.
fn consumes_next_arg(root: &Command, word: &OsStr) -> bool {
    let is_match = |arg: &&Arg| {
        let long = arg.get_long().map(|long| format!("--{long}"));
        let short = arg.get_short().map(|short| format!("-{short}"));
        [long, short].iter().flatten().any(|flag| word == flag.as_str())
    };
    let option = root.get_arguments().find(is_match);
    option.is_some_and(|arg| arg.get_action().takes_values() && !arg.is_require_equals_set())
}

/// Returns the invoked command, such as `volume create`, without a leading `container` or `image`.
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
    const DOCS: &str = include_str!("../../../docs/reference/docker-differences.md");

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

    /// Returns the explanation printed for an unsupported command or option.
    fn reason(words: &[&str]) -> Option<String> {
        let line = ["ctl"].iter().chain(words).map(OsString::from);
        let error = Cli::parse_args(line).err()?.to_string();
        let explained = error.split_once(" is not supported")?.1;
        Some(explained.split_once(": ")?.1.trim_end().to_owned())
    }

    #[test]
    fn option_value_is_not_a_command() {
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
    fn every_docker_option_is_supported_or_explained() {
        let mut explained = BTreeSet::new();
        let mut missing = Vec::new();
        let all = Cli::command();
        let mut note = |words: &[&str]| match reason(words) {
            Some(explanation) => drop(explained.insert(explanation)),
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
        assert!(missing.is_empty(), "neither supported nor explained: {missing:#?}");
        // Docker's plugins are not in the list.
        let of_plugins = ["buildx", "compose"];
        for Unsupported(_, names, explanation) in OPTIONS.iter().chain(COMMANDS) {
            let is_needed = explained.contains(*explanation) || of_plugins.contains(&names[0]);
            assert!(is_needed, "{names:?} is not in Docker, or is now supported");
        }
    }

    #[test]
    fn docs_list_unsupported_features() {
        for Unsupported(parent, names, explanation) in OPTIONS.iter().chain(COMMANDS) {
            let names: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
            let parent = if parent.is_empty() { String::new() } else { format!("`{parent}` ") };
            let line = format!("| {parent}{} | {explanation} |\n", names.join(", "));
            assert!(DOCS.contains(&line), "docker-differences.md lacks this line:\n{line}");
        }
    }
}
