//! Lazy argument definitions for command groups and commands with very many options. Building them
//! would double the run time of a short command, so they are built only for the invoked command or
//! for help.

use std::cell::RefCell;
use std::ffi::OsString;

use clap::{ArgMatches, Args, Command, Error, FromArgMatches, Id, Subcommand};

thread_local! {
    /// The command line, set while the command tree is being built for it.
    static COMMAND_LINE: RefCell<Option<Vec<OsString>>> = const { RefCell::new(None) };
}

/// Builds the command tree, including lazy arguments only for commands named in `words`.
pub(crate) fn build_for(words: &[OsString], build: impl FnOnce() -> Command) -> Command {
    COMMAND_LINE.set(Some(words.to_owned()));
    let command = build();
    COMMAND_LINE.set(None);
    command
}

fn is_needed(command: &Command) -> bool {
    let is_named = |words: &Vec<OsString>| words.iter().any(|word| word == command.get_name());
    COMMAND_LINE.with_borrow(|words| words.as_ref().is_none_or(is_named))
}

/// Arguments or subcommands that are added to their command only when needed.
#[derive(Debug)]
pub(crate) struct LazyArgs<T>(pub(crate) Box<T>);

impl<T: Args> Args for LazyArgs<T> {
    fn group_id() -> Option<Id> {
        T::group_id()
    }

    fn augment_args(command: Command) -> Command {
        if is_needed(&command) { T::augment_args(command) } else { command }
    }

    fn augment_args_for_update(command: Command) -> Command {
        T::augment_args_for_update(command)
    }
}

impl<T: Subcommand> Subcommand for LazyArgs<T> {
    fn augment_subcommands(command: Command) -> Command {
        if is_needed(&command) { T::augment_subcommands(command) } else { command }
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        T::augment_subcommands_for_update(command)
    }

    fn has_subcommand(name: &str) -> bool {
        T::has_subcommand(name)
    }
}

impl<T: FromArgMatches> FromArgMatches for LazyArgs<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        T::from_arg_matches(matches).map(|own| Self(Box::new(own)))
    }

    fn from_arg_matches_mut(matches: &mut ArgMatches) -> Result<Self, Error> {
        T::from_arg_matches_mut(matches).map(|own| Self(Box::new(own)))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        self.0.update_from_arg_matches(matches)
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::command::Cli;

    #[test]
    fn builds_only_the_invoked_group() {
        let root = build_for(&["ctl", "node", "ls"].map(OsString::from), Cli::command);
        let groups = root.get_subcommands().filter(|command| command.has_subcommands());
        let names: Vec<_> = groups.map(Command::get_name).collect();
        assert!(names.contains(&"node") && !names.contains(&"service"), "{names:?}");
        for group in Cli::command().get_subcommands().filter(|command| command.has_subcommands()) {
            assert_eq!(group.get_all_aliases().count(), 0, "an alias would not build {group}");
        }
    }

    #[test]
    fn builds_options_only_for_invoked_command_or_help() {
        let has_options = |root: Command, path: [&str; 2]| {
            let matches =
                path.iter().try_fold(&root, |command, name| command.find_subcommand(name));
            let options = matches.unwrap().get_arguments().count();
            // A lazy command invoked by an alias would have no options.
            assert_eq!(matches.unwrap().get_all_aliases().count(), 0, "{path:?}");
            options > 0
        };
        for path in [["service", "create"], ["service", "update"], ["container", "run"]] {
            let words = ["ctl", path[0], path[1]].map(OsString::from);
            assert!(has_options(build_for(&words, Cli::command), path));
            let words = ["ctl", path[0], "ps"].map(OsString::from);
            assert!(!has_options(build_for(&words, Cli::command), path));
            assert!(has_options(Cli::command(), path));
        }
    }
}
