//! Applies defaults from Docker's `config.json`: output formats such as `psFormat`, detach keys and
//! prune filters (Docker docs, "docker", "Configuration files").

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Command;

use super::unsupported;
use crate::command::container::run::DetachKeys;
use crate::host::credentials;
use crate::template::Template;
use crate::ui::listing::Format;
use crate::ui::output;

/// A `config.json` key that provides an option's default.
struct Setting {
    name: &'static str,
    /// The option's clap ID.
    option: &'static str,
    check: fn(&str) -> Result<(), String>,
}

/// Creates a setting for a list command's `--format`.
fn format(name: &'static str) -> Setting {
    Setting { name, option: "format", check: |text| Format::parse(text).map(drop) }
}

/// Returns the setting for a command path such as `network ls`.
fn setting(path: &str) -> Option<Setting> {
    Some(match path.strip_prefix("container ").unwrap_or(path) {
        "ps" => format("psFormat"),
        "stats" => format("statsFormat"),
        "images" | "image ls" => format("imagesFormat"),
        "network ls" => format("networksFormat"),
        "volume ls" => format("volumesFormat"),
        "node ls" => format("nodesFormat"),
        "service ls" | "stack services" => format("servicesFormat"),
        "service ps" | "stack ps" | "node ps" => format("tasksFormat"),
        "secret ls" => format("secretFormat"),
        "config ls" => format("configFormat"),
        "service inspect" => Setting {
            name: "serviceInspectFormat",
            option: "format",
            check: |text| Template::parse(text).map(drop),
        },
        "run" | "exec" | "attach" | "start" => Setting {
            name: "detachKeys",
            option: "detach_keys",
            check: |text| DetachKeys::parse(text).map(drop),
        },
        _ => return None,
    })
}

/// Returns the directory given by a global `--config` option.
pub(crate) fn config_dir(words: &[OsString]) -> Option<PathBuf> {
    let mut words = words.iter().skip(1);
    while let Some(word) = words.next() {
        match word.to_str()? {
            "--config" => return words.next().map(PathBuf::from),
            // Skip the values of the other global options.
            "-H" | "--host" | "-c" | "--context" | "-l" | "--log-level" => drop(words.next()),
            option if option.starts_with('-') => {
                if let Some(dir) = option.strip_prefix("--config=") {
                    return Some(dir.into());
                }
            }
            _ => return None,
        }
    }
    None
}

/// Applies the configured default to the command invoked by `words`.
pub(crate) fn apply_defaults(root: Command, words: &[OsString]) -> Command {
    let path = unsupported::path(&root, words);
    let Some(setting) = setting(&path.join(" ")) else { return root };
    let Some(text) = credentials::setting(setting.name) else { return root };
    match (setting.check)(&text) {
        Ok(()) => set_default(root, &path, setting.option, text.leak()),
        Err(reason) => {
            output::note(format!(
                "warning: invalid {} in Docker's config.json: {reason}",
                setting.name
            ));
            root
        }
    }
}

/// Sets the default of `option` on the subcommand at `path`. clap requires a `'static` value.
fn set_default(
    command: Command,
    path: &[String],
    option: &'static str,
    text: &'static str,
) -> Command {
    if let Some((first, rest)) = path.split_first() {
        return command.mut_subcommand(first, |command| set_default(command, rest, option, text));
    }
    let has_quiet_flag = command.get_arguments().any(|arg| arg.get_id().as_str() == "quiet");
    command.mut_arg(option, |arg| {
        let arg = arg.default_value(text);
        // `--quiet` overrides the configured format.
        match has_quiet_flag && option == "format" {
            true => arg.default_value_if("quiet", "true", Some("table")),
            false => arg,
        }
    })
}

/// Appends the configured `pruneFilters` to a prune command line. Explicit filters take precedence.
pub(crate) fn add_prune_filters(root: &Command, words: &mut Vec<OsString>) {
    let path = unsupported::path(root, words);
    if path.last().is_some_and(|name| name == "prune") {
        let more = prune_filters(&path.join(" "), words, &credentials::settings("pruneFilters"));
        words.extend(more);
    }
}

/// Returns the options for the configured `filters` that the command at `path` supports and that do
/// not conflict with the `typed` words.
fn prune_filters(path: &str, typed: &[OsString], filters: &[String]) -> Vec<OsString> {
    let is_typed = |text: &str| typed.iter().any(|word| word.to_string_lossy().ends_with(text));
    let is_until_filter = |word: &OsString| word.to_string_lossy().contains("until=");
    let applies = |filter: &&String| match filter.split_once('=') {
        Some(("until", _)) => match path.split(' ').next() {
            // `until` does not apply to volumes or the registry, and the build cache accepts only
            // one.
            Some("volume" | "registry") => false,
            Some("build" | "builder") => typed.iter().all(|word| !is_until_filter(word)),
            _ => true,
        },
        Some((name @ ("label" | "label!"), label)) => {
            let opposite = if name == "label" { "label!" } else { "label" };
            // Build cache and registry entries have no labels.
            !path.starts_with("build")
                && !path.starts_with("registry")
                && !is_typed(&format!("{opposite}={label}"))
        }
        _ => false,
    };
    // `system prune` rejects an explicit `until` with `--volumes`, so pass configured filters
    // through a separate option.
    let option = if path == "system prune" { "--configured-filter" } else { "--filter" };
    let wanted = filters.iter().filter(applies);
    wanted.map(|filter| format!("{option}={filter}").into()).collect()
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, FromArgMatches};

    use super::*;
    use crate::cli::bool_flag;
    use crate::command::Cli;

    fn read(line: &str, text: &'static str) -> String {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let root = bool_flag::allow_values(Cli::command());
        let path = unsupported::path(&root, &words);
        let setting = setting(&path.join(" ")).unwrap();
        (setting.check)(text).unwrap();
        let command = set_default(root, &path, setting.option, text);
        let mut found = command.try_get_matches_from(words).unwrap();
        format!("{:?}", Cli::from_arg_matches_mut(&mut found).unwrap())
    }

    #[test]
    fn flags_override_configured_defaults() {
        for line in ["ctl ps", "ctl container ls -a", "ctl service list", "ctl stats"] {
            assert!(read(line, "{{.ID}}").contains("format: Lines"), "{line}");
        }
        for line in ["ctl ps -aq", "ctl ps --format table", "ctl node ls --quiet"] {
            assert!(read(line, "{{.ID}}").contains("format: Table"), "{line}");
        }
        assert!(read("ctl service inspect web", "{{.ID}}").contains("format: Some(Template"));
        for line in ["ctl run app", "ctl container exec web sh", "ctl attach web", "ctl start web"]
        {
            assert!(read(line, "ctrl-e,q").contains("detach_keys: DetachKeys([5, 113])"), "{line}");
        }
        assert!(read("ctl run --detach-keys a app", "ctrl-e").contains("Keys([97])"));
    }

    #[test]
    fn config_dir_option_must_precede_command() {
        for (line, expected) in [
            ("ctl --config x ps", Some("x")),
            ("ctl -H unix:///a -D --config=x ps", Some("x")),
            ("ctl ps", None),
            ("ctl service create --config x app", None),
        ] {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(config_dir(&words), expected.map(PathBuf::from), "{line}");
        }
    }

    #[test]
    fn adds_configured_prune_filters_unless_overridden() {
        let filters = ["until=24h", "label!=keep", "nonsense"].map(str::to_owned);
        let added = |line: &str| {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            let path = unsupported::path(&Cli::command(), &words).join(" ");
            let more = prune_filters(&path, &words, &filters).into_iter();
            more.map(|word| word.into_string().unwrap()).collect::<Vec<_>>().join(" ")
        };
        for (line, filters) in [
            (
                "ctl system prune -f",
                "--configured-filter=until=24h --configured-filter=label!=keep",
            ),
            ("ctl container prune", "--filter=until=24h --filter=label!=keep"),
            ("ctl volume prune", "--filter=label!=keep"),
            ("ctl builder prune", "--filter=until=24h"),
            ("ctl builder prune --filter until=1h", ""),
            ("ctl image prune --filter label=keep", "--filter=until=24h"),
            ("ctl registry prune", ""),
        ] {
            assert_eq!(added(line), filters, "{line}");
        }
    }
}
