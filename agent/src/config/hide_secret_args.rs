//! Hides secrets passed on the command line. Any local user can read a process's arguments but not
//! its environment, so the agent re-executes itself with join tokens and unlock keys moved to
//! environment variables.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Secret flags and their equivalent environment variables.
const SECRET_FLAGS: [(&str, &str); 2] =
    [("--token", "SHOAL_JOIN_TOKEN"), ("--unlock-key", "SHOAL_UNLOCK_KEY")];

/// Re-executes the agent without secret arguments. Returns `None` if there are none, or the error
/// if exec fails.
pub(crate) fn hide_secrets() -> Option<std::io::Error> {
    let mut arguments = std::env::args_os();
    let name = arguments.next()?;
    let (rest, variables) = split(arguments);
    if variables.is_empty() {
        return None;
    }
    let mut command = Command::new("/proc/self/exe");
    Some(command.arg0(name).args(rest).envs(variables).exec())
}

/// Splits the arguments into public ones and environment variables for the secrets.
fn split(
    arguments: impl Iterator<Item = OsString>,
) -> (Vec<OsString>, Vec<(&'static str, OsString)>) {
    let mut rest = Vec::new();
    let mut variables = Vec::new();
    let mut arguments = arguments;

    while let Some(argument) = arguments.next() {
        let hidden = SECRET_FLAGS.iter().find_map(|(flag, variable)| {
            let value = argument.as_bytes().strip_prefix(flag.as_bytes())?;
            let value = match value {
                [] => None,
                [b'=', value @ ..] => Some(OsString::from_vec(value.to_vec())),
                _ => return None,
            };
            Some((*variable, value))
        });

        match hidden {
            Some((variable, Some(value))) => variables.push((variable, value)),
            // Leave a missing value for the argument parser to report.
            Some((variable, None)) => match arguments.next() {
                Some(value) => variables.push((variable, value)),
                None => rest.push(argument),
            },
            None => rest.push(argument),
        }
        if rest.last().is_some_and(|last| last == OsStr::new("--")) {
            rest.extend(arguments);
            break;
        }
    }
    (rest, variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_and_keys_become_variables() {
        let split = |text: &str| {
            let (rest, variables) = split(text.split(' ').map(OsString::from));
            let rest: Vec<String> =
                rest.iter().map(|argument| argument.to_string_lossy().into()).collect();
            let variables =
                variables.iter().map(|(name, value)| format!("{name}={}", value.to_string_lossy()));
            (rest.join(" "), variables.collect::<Vec<_>>().join(" "))
        };
        for (text, rest, variables) in [
            ("--join a --token T --name n", "--join a --name n", "SHOAL_JOIN_TOKEN=T"),
            ("--token=T --unlock-key=K", "", "SHOAL_JOIN_TOKEN=T SHOAL_UNLOCK_KEY=K"),
            ("--token", "--token", ""),
            ("--tokens T --name --x", "--tokens T --name --x", ""),
            ("-- --token T", "-- --token T", ""),
        ] {
            assert_eq!(split(text), (rest.to_owned(), variables.to_owned()), "{text}");
        }
    }
}
