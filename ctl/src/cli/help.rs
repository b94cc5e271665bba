//! Groups the top-level commands under headings, as `docker --help` does. Clap has headings only
//! for options. `ctl --help` shows an overview, and `ctl help --all` every command.

use std::ffi::OsString;

use clap::{Command, CommandFactory};

use super::unsupported;
use crate::command::Cli;

/// The headings and commands of the overview, which must fit in 60 lines.
const OVERVIEW: [(&str, &[&str]); 2] = [
    (
        "Application Commands",
        &[
            "stack", "service", "ingress", "secret", "volume", "backup", "build", "run", "exec",
            "logs",
        ],
    ),
    ("Cluster Commands", &["status", "alerts", "dashboard", "node", "cluster", "user", "context"]),
];

const OVERVIEW_FOOTER: &str =
    "Run 'ctl help --all' for all commands and global options, such as --host.
Docker's commands, such as ps, pull and inspect, work as usual.
";

/// The headings and their commands, in display order.
const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Common Commands",
        &["stack", "run", "exec", "ps", "logs", "inspect", "build", "images", "dashboard"],
    ),
    (
        "Cluster Commands",
        &[
            "alerts",
            "backup",
            "cluster",
            "config",
            "ingress",
            "node",
            "notify",
            "oidc",
            "operation",
            "registry",
            "secret",
            "service",
            "status",
            "token",
            "user",
        ],
    ),
    (
        "Management Commands",
        &["builder", "container", "context", "image", "manifest", "network", "system", "volume"],
    ),
    (
        "Container Commands",
        &[
            "attach",
            "commit",
            "cp",
            "create",
            "diff",
            "export",
            "kill",
            "pause",
            "port",
            "port-forward",
            "prune",
            "rename",
            "restart",
            "rm",
            "start",
            "stats",
            "stop",
            "top",
            "unpause",
            "update",
            "wait",
        ],
    ),
    (
        "Image Commands",
        &["history", "import", "load", "login", "logout", "pull", "push", "rmi", "save", "tag"],
    ),
    (
        "Other Commands",
        &["completion", "docker-env", "events", "help", "info", "migrate", "version"],
    ),
];

/// Returns whether the command line is `ctl help --all`, or another spelling of it. Global options
/// may surround the two words.
pub(crate) fn is_full_list_requested(words: &[OsString]) -> bool {
    let is_request = |pair: &[OsString]| {
        (pair[0] == "help" || pair[0] == "--help") && (pair[1] == "--all" || pair[1] == "-a")
    };
    // After a command, the words may be those of a container's command line.
    let start = words.windows(2).position(is_request);
    start.is_some_and(|start| unsupported::path(&Cli::command(), &words[..start]).is_empty())
}

/// Makes the help of `root` list only the most common commands.
pub(crate) fn with_overview(root: Command) -> Command {
    with_lists(root, &OVERVIEW, OVERVIEW_FOOTER)
}

/// Makes the help of `root` list all commands and the global options.
pub(crate) fn with_groups(root: Command) -> Command {
    let style = *root.get_styles().get_header();
    with_lists(root, &GROUPS, &format!("{style}Global Options:{style:#}\n{{options}}\n\n"))
}

/// Replaces the flat command list in the help of `root` with one list per heading. `footer` is a
/// part of a clap help template.
fn with_lists(root: Command, groups: &[(&str, &[&str])], footer: &str) -> Command {
    // Building adds the `help` command.
    let mut built = root.clone();
    built.build();
    let style = *root.get_styles().get_header();
    let mut template = "{before-help}{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in groups {
        let commands = names.iter().filter_map(|name| built.find_subcommand(name));
        let list = Command::new("")
            .subcommands(
                commands.enumerate().map(|(index, command)| command.clone().display_order(index)),
            )
            .disable_help_subcommand(true)
            .max_term_width(100)
            .help_template("{subcommands}")
            .render_help();
        template += &format!("{style}{heading}:{style:#}\n{}\n", list.ansi());
    }
    template += footer;
    root.help_template(template + "Run 'ctl COMMAND --help' for more information on a command.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let mut root = Cli::command();
        root.build();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    fn help(line: &str) -> String {
        Cli::parse_args(line.split(' ').map(OsString::from)).unwrap_err().to_string()
    }

    fn assert_lists(help: &str, groups: &[(&str, &[&str])]) {
        for (heading, names) in groups {
            let (_, rest) = help.split_once(&format!("{heading}:")).expect(help);
            let section = rest.split("Commands:").next().unwrap();
            for name in *names {
                assert!(section.contains(&format!("\n  {name}")), "{name}: {help}");
            }
        }
    }

    #[test]
    fn overview_fits_in_60_lines_and_leads_to_the_rest() {
        for line in ["ctl", "ctl -h", "ctl --help", "ctl help"] {
            let help = help(line);
            assert_lists(&help, &OVERVIEW);
            assert!(help.lines().count() <= 60 && help.contains("ctl help --all"), "{help}");
        }
    }

    #[test]
    fn full_help_lists_each_command_under_its_heading() {
        for line in [
            "ctl help --all",
            "ctl --host unix:///a help --all",
            "ctl --context run --help -a",
            "ctl help --all --host unix:///a",
        ] {
            let help = help(line);
            assert_lists(&help, &GROUPS);
            assert!(help.contains("--context") && !help.contains("volumes on this node"), "{help}");
        }
    }

    #[test]
    fn command_of_a_container_may_ask_for_its_own_help() {
        let words = "ctl run git help --all".split(' ').map(OsString::from);
        assert!(Cli::parse_args(words).is_ok());
    }
}
