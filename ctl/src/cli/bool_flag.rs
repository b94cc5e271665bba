//! Go-style boolean flags: `--rm`, `--rm=false`, `--rm=1`.

use std::any::TypeId;

use clap::{Arg, ArgAction, Command};

/// Makes all boolean flags accept an optional value, and makes the last of a repeated option win.
/// Generate help from the unmodified command, or every flag shows a value.
pub(crate) fn allow_values(command: Command) -> Command {
    command.args_override_self(true).mut_args(switch).mut_subcommands(allow_values)
}

fn switch(arg: Arg) -> Arg {
    let arg = match arg.get_action() {
        ArgAction::SetTrue => arg.action(ArgAction::Set).default_value("false"),
        // Leave options that require a value, such as `--rebalance on`, unchanged.
        ArgAction::Set
            if arg.get_num_args().is_some_and(|count| count.min_values() == 0)
                && arg.get_value_parser().type_id() == TypeId::of::<bool>() =>
        {
            arg
        }
        _ => return arg,
    };
    // Require `=`, because the next word may be a positional argument.
    arg.num_args(0..=1).require_equals(true).default_missing_value("true").value_parser(parse_bool)
}

/// Parses a boolean like Go's `strconv.ParseBool`.
pub(crate) fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}
