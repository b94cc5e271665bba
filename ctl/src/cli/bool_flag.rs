//! Switches as Go's programs take them: `--rm`, `--rm=false`, `--rm=1`.

use std::any::TypeId;

use clap::{Arg, ArgAction, Command};

/// The command with all of its switches so. An option that is given twice means what was said last. Help
/// is better made of the command as it was: it would show a value at each switch.
pub(crate) fn taught(command: Command) -> Command {
    command.args_override_self(true).mut_args(switch).mut_subcommands(taught)
}

fn switch(arg: Arg) -> Arg {
    let arg = match arg.get_action() {
        ArgAction::SetTrue => arg.action(ArgAction::Set).default_value("false"),
        // Others want a word of their own: `--rebalance on`.
        ArgAction::Set
            if arg.get_num_args().is_some_and(|count| count.min_values() == 0)
                && arg.get_value_parser().type_id() == TypeId::of::<bool>() =>
        {
            arg
        }
        _ => return arg,
    };
    // Only what hangs on it is its value: the next word may be a name.
    arg.num_args(0..=1).require_equals(true).default_missing_value("true").value_parser(value)
}

/// The words that strconv.ParseBool knows.
pub(crate) fn value(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("want true or false".to_owned()),
    }
}
