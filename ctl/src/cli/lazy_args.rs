//! Commands with a hundred options. To make those takes as long as all else that a short command does, so that they are
//! made for who types one of these commands, and for help.

use std::cell::RefCell;
use std::ffi::OsString;

use clap::{ArgMatches, Args, Command, Error, FromArgMatches, Id};

thread_local! {
    /// What was typed, while the commands are made for it.
    static TYPED: RefCell<Option<Vec<OsString>>> = const { RefCell::new(None) };
}

/// Makes all commands, as far as these words need them.
pub(crate) fn made_for(words: &[OsString], make: impl FnOnce() -> Command) -> Command {
    TYPED.set(Some(words.to_owned()));
    let made = make();
    TYPED.set(None);
    made
}

/// What such a command is given.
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
    fn options_are_made_for_the_command_that_was_typed_and_for_help() {
        let has_options = |root: Command, path: [&str; 2]| {
            let found = path.iter().try_fold(&root, |command, name| command.find_subcommand(name));
            let options = found.unwrap().get_arguments().count();
            // Whoever calls one of them otherwise would find it without its options.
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
