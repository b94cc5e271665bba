//! Lazy argument definitions for commands with very many options. Building them would double the
//! run time of a short command, so they are built only for the invoked command or for help.

use std::cell::RefCell;
use std::ffi::OsString;

use clap::{ArgMatches, Args, Command, Error, FromArgMatches, Id};

thread_local! {
    /// The command line, set while the command tree is being built for it.
    static TYPED: RefCell<Option<Vec<OsString>>> = const { RefCell::new(None) };
}

/// Builds the command tree, including lazy arguments only for commands named in `words`.
pub(crate) fn made_for(words: &[OsString], make: impl FnOnce() -> Command) -> Command {
    TYPED.set(Some(words.to_owned()));
    let made = make();
    TYPED.set(None);
    made
}

/// Arguments that are added to their command only when needed.
#[derive(Debug)]
pub(crate) struct Late<T>(pub(crate) Box<T>);

impl<T: Args> Args for Late<T> {
    fn group_id() -> Option<Id> {
        T::group_id()
    }

    fn augment_args(command: Command) -> Command {
        let is_named = |words: &Vec<OsString>| words.iter().any(|word| word == command.get_name());
        match TYPED.with_borrow(|words| words.as_ref().is_none_or(is_named)) {
            true => T::augment_args(command),
            false => command,
        }
    }

    fn augment_args_for_update(command: Command) -> Command {
        T::augment_args_for_update(command)
    }
}

impl<T: FromArgMatches> FromArgMatches for Late<T> {
    fn from_arg_matches(found: &ArgMatches) -> Result<Self, Error> {
        T::from_arg_matches(found).map(|own| Self(Box::new(own)))
    }

    fn from_arg_matches_mut(found: &mut ArgMatches) -> Result<Self, Error> {
        T::from_arg_matches_mut(found).map(|own| Self(Box::new(own)))
    }

    fn update_from_arg_matches(&mut self, found: &ArgMatches) -> Result<(), Error> {
        self.0.update_from_arg_matches(found)
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::command::Cli;

    #[test]
    fn builds_options_only_for_invoked_command_or_help() {
        let has_options = |root: Command, path: [&str; 2]| {
            let found = path.iter().try_fold(&root, |command, name| command.find_subcommand(name));
            let options = found.unwrap().get_arguments().count();
            // A lazy command invoked by an alias would have no options.
            assert_eq!(found.unwrap().get_all_aliases().count(), 0, "{path:?}");
            options > 0
        };
        for path in [["service", "create"], ["service", "update"], ["container", "run"]] {
            let words = ["ctl", path[0], path[1]].map(OsString::from);
            assert!(has_options(made_for(&words, Cli::command), path));
            let words = ["ctl", "ps"].map(OsString::from);
            assert!(!has_options(made_for(&words, Cli::command), path));
            assert!(has_options(Cli::command(), path));
        }
    }
}
