//! Groups the top-level commands under headings, as `docker --help` does. Clap has headings only
//! for options.

use clap::Command;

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

/// Replaces the flat command list in the help of `root` with one list per heading.
pub(crate) fn with_groups(root: Command) -> Command {
    // Building adds the `help` command.
    let mut built = root.clone();
    built.build();
    let style = *root.get_styles().get_header();
    let mut template = "{before-help}{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in GROUPS {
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
    template += &format!("{style}Global Options:{style:#}\n{{options}}\n\n");
    root.help_template(template + "Run 'ctl COMMAND --help' for more information on a command.")
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::CommandFactory;

    use super::*;
    use crate::command::Cli;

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

    #[test]
    fn help_lists_each_command_under_its_heading() {
        for line in ["ctl", "ctl -h", "ctl --help", "ctl help"] {
            let help =
                Cli::parse_args(line.split(' ').map(OsString::from)).unwrap_err().to_string();
            for (heading, names) in GROUPS {
                let (_, rest) = help.split_once(&format!("{heading}:")).expect(line);
                let section = rest.split("Commands:").next().unwrap();
                for name in names {
                    assert!(section.contains(&format!("\n  {name}")), "{name}: {help}");
                }
            }
        }
    }
}
