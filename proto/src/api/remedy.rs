//! Advice that is both text and data: a sentence for a terminal, and the actions that it recommends.
//!
//! The code that finds a problem states the action. The command in the sentence is written from that
//! action, so no client needs to parse it.

use std::fmt;

use crate::v1::{Remedy, RemedyKind};

/// Formats an [`Advice`]. Each named argument is a [`Remedy`], which appears as its command, or other
/// advice. The result has the remedies of all of them.
#[macro_export]
macro_rules! advice {
    ($text:literal, $($name:ident = $part:expr),+ $(,)?) => {{
        $(let $name = $crate::api::remedy::Advice::from($part);)+
        let text = format!($text, $($name = $name),+);
        $crate::api::remedy::Advice { text, remedies: [$($name.remedies),+].concat() }
    }};
}

/// The steps that solve a problem.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Advice {
    /// Complete sentences, with commands in backticks.
    pub text: String,
    /// The actions that the text recommends.
    pub remedies: Vec<Remedy>,
}

impl Advice {
    /// Adds an action that replaces none of the text's commands.
    #[must_use]
    pub fn with_action(mut self, kind: RemedyKind, name: &str) -> Self {
        self.remedies.push(kind.with_command(name, ""));
        self
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<Remedy> for Advice {
    fn from(remedy: Remedy) -> Self {
        Self { text: remedy.command.clone(), remedies: vec![remedy] }
    }
}

impl From<String> for Advice {
    fn from(text: String) -> Self {
        Self { text, remedies: Vec::new() }
    }
}

impl From<&String> for Advice {
    fn from(text: &String) -> Self {
        Self::from(text.clone())
    }
}

impl From<&str> for Advice {
    fn from(text: &str) -> Self {
        Self::from(text.to_owned())
    }
}

impl Remedy {
    /// Marks a passage of the message that only explains the command, such as its flags.
    #[must_use]
    pub fn with_note(self, note: &str) -> Self {
        Self { command_note: note.to_owned(), ..self }
    }
}

impl RemedyKind {
    /// Returns this action for the object `name`, which may be empty, with its usual command.
    #[must_use]
    pub fn of(self, name: &str) -> Remedy {
        let command = format!("ctl {} {name}", self.subcommand());
        self.with_command(name, command.trim_end())
    }

    /// Returns this action for the object `name`, with another command than the usual one.
    #[must_use]
    pub fn with_command(self, name: &str, command: &str) -> Remedy {
        Remedy {
            kind: self.into(),
            name: name.to_owned(),
            command: command.to_owned(),
            command_note: String::new(),
        }
    }

    fn subcommand(self) -> &'static str {
        match self {
            Self::Unspecified => "status",
            Self::ServiceLogs => "service logs",
            Self::ServiceTasks => "service ps",
            Self::ServiceRuns => "service runs",
            Self::StartService => "service start",
            Self::RestartService => "service restart",
            Self::RunJob => "service restart",
            Self::RollBackService => "service rollback",
            Self::RaiseMemoryLimit => "service update --limit-memory SIZE",
            Self::RetryImage => "image updates apply --retry",
            Self::StackServices => "stack services",
            Self::StackLogs => "stack logs",
            Self::RollBackStack => "stack rollback",
            Self::RestoreStack => "stack restore",
            Self::CheckImages => "image updates check",
            Self::GitSource => "stack source inspect",
            Self::ReviewCommit => "stack source approve",
            Self::SuspendSource => "stack source suspend",
            Self::ResumeSource => "stack source resume",
            Self::Nodes => "node ls",
            Self::NodeChecks => "node check",
            Self::ActivateNode => "node update --availability active",
            Self::LabelNode => "node update --label-add KEY=VALUE NODE",
            Self::DemoteNode => "node demote",
            Self::RemoveNode => "node rm",
            Self::CheckPaths => "network check",
            Self::PruneImages => "image prune",
            Self::Ingress => "ingress ls",
            Self::RenewCertificate => "ingress renew",
            Self::EndMaintenance => "ingress maintenance off",
            Self::ReplaceSecret => "secret update",
            Self::Volumes => "volume ls --all-nodes",
            Self::Volume => "volume inspect",
            Self::BackUpVolume => "volume backup",
            Self::MoveVolume => "volume move",
            Self::VerifyVolume => "volume verify",
            Self::RemoveVolume => "volume rm",
            Self::AddRegistryLogin => "login",
            Self::SetBackupPolicy => "backup policy set",
            Self::Backups => "backup run",
            Self::CreateSecret => "secret create",
            Self::SyncSource => "stack sync",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_advice_keeps_its_commands_and_remedies() {
        let logs = RemedyKind::ServiceLogs.of("web");
        let nodes = RemedyKind::Nodes.of("");

        let first = advice!("Read `{logs}`.", logs = logs.clone());
        let both = advice!("{first} See `{nodes}`.", first = first, nodes = nodes.clone());

        assert_eq!(both.text, "Read `ctl service logs web`. See `ctl node ls`.");
        assert_eq!(both.remedies, [logs, nodes]);
    }
}
