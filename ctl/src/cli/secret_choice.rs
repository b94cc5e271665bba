//! The flags and the prompt that decide whether a secret or a stored variable keeps its value.

use std::io::IsTerminal;

use anyhow::bail;
use clap::Args;
use shoal_proto::StatusExt;
use shoal_proto::v1::{ErrorReason, SecretChoice};
use tonic::Status;

use crate::ui::{confirm, output};

#[derive(Debug, Args)]
pub(crate) struct RollbackSecrets {
    /// Roll back, but keep the current values of secrets and stored variables
    #[arg(long, conflicts_with = "restore_secrets")]
    keep_secrets: bool,
    /// Roll back the values of secrets and stored variables too, without asking
    #[arg(long)]
    restore_secrets: bool,
}

impl RollbackSecrets {
    pub(crate) fn choice(&self) -> SecretChoice {
        from_flags(self.keep_secrets, self.restore_secrets)
    }
}

pub(crate) fn from_flags(keep: bool, replace: bool) -> SecretChoice {
    match (keep, replace) {
        (true, _) => SecretChoice::Keep,
        (_, true) => SecretChoice::Replace,
        _ => SecretChoice::Unspecified,
    }
}

/// Asks about the secrets and variables for which a rollback was refused. Returns the rollback's
/// target revision and the answer.
///
/// # Errors
/// Returns `refusal` if it has another reason, or if stdin is not a terminal.
pub(crate) fn ask(refusal: Status) -> anyhow::Result<(u64, SecretChoice)> {
    let info = refusal.error_info().unwrap_or_default();
    let revision = refusal.detail("revision").and_then(|text| text.parse().ok());
    let can_ask = info.reason == ErrorReason::SecretConflict && std::io::stdin().is_terminal();
    let Some(revision) = revision.filter(|_| can_ask) else { return Err(refusal.into()) };
    output::note(format!("Revision {revision} has another value for {}.", describe(&info.name)));
    output::note(
        "If you have also changed a password elsewhere, its earlier value no longer works.",
    );
    let question = "Keep the current value, restore the earlier value, or cancel? [k/r/C]";
    match confirm::read_answer(question)?.as_str() {
        "k" | "keep" => Ok((revision, SecretChoice::Keep)),
        "r" | "restore" => Ok((revision, SecretChoice::Replace)),
        _ => bail!("canceled"),
    }
}

/// Describes a comma-separated list of secrets, in which a variable has the form `${NAME}`.
fn describe(names: &str) -> String {
    let describe_name =
        |name: &str| match name.strip_prefix("${").and_then(|rest| rest.strip_suffix('}')) {
            Some(variable) => format!("variable {variable}"),
            None => format!("secret {name}"),
        };
    names.split(", ").map(describe_name).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_variables_from_secrets() {
        assert_eq!(describe("shop_key, ${PASSWORD}"), "secret shop_key, variable PASSWORD");
    }
}
