//! Advice that is both text and data: a sentence for a terminal, and the actions that it recommends.
//!
//! The code that finds a problem states the action. The command in the sentence is written from that
//! action, so no client needs to parse it.
//!
//! Any other message names the action in words. A parenthesis that starts with a flag or a quoted
//! command may follow, which is meant only for a terminal.

use std::fmt;
use std::ops::Deref;

use crate::v1::{Remedy, RemedyKind};

/// Maximum length of a list of remedies that several messages share. Further commands remain text.
const MAX_SHARED_REMEDIES: usize = 64;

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
#[derive(Debug, Clone, Default, PartialEq, Eq)]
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

    /// Returns the text, and adds its actions to `remedies`, which several messages share.
    #[must_use]
    pub fn into_text(self, remedies: &mut Vec<Remedy>) -> String {
        self.remedies.into_iter().for_each(|remedy| remedy.add_to(remedies));
        self.text
    }
}

impl Deref for Advice {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl PartialEq<&str> for Advice {
    fn eq(&self, text: &&str) -> bool {
        self.text == *text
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

/// Displays the command.
impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.command)
    }
}

impl Remedy {
    /// Returns the action that moves a volume to a node of the user's choice.
    #[must_use]
    pub fn move_volume(volume: &str) -> Self {
        RemedyKind::MoveVolume.with_command(volume, &format!("ctl volume move {volume} --to NODE"))
    }

    /// Returns the action that runs a job again after it has failed.
    #[must_use]
    pub fn rerun_job(job: &str) -> Self {
        RemedyKind::RunJob.with_command(job, &format!("ctl service update --force {job}"))
    }

    /// Adds this action to `remedies`, unless they have it or are full.
    pub fn add_to(self, remedies: &mut Vec<Self>) {
        if remedies.len() < MAX_SHARED_REMEDIES && !remedies.contains(&self) {
            remedies.push(self);
        }
    }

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
            Self::ApproveCanary => "stack approve",
            Self::Notifiers => "notify ls",
            Self::ReleaseReservation => "stack release",
            Self::CancelOperation => "operation cancel",
            Self::Users => "user ls",
            Self::UpdateConfig => "config update",
            Self::CloneStack => "stack clone",
            Self::RestoreVolume => "volume restore",
            Self::StackRevisions => "stack history",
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

    #[test]
    fn messages_share_a_bounded_list_of_distinct_remedies() {
        let mut remedies = Vec::new();
        for number in 0..1000 {
            let logs = RemedyKind::ServiceLogs.of(&(number / 2).to_string());
            let text = advice!("See `{logs}`.", logs = logs).into_text(&mut remedies);
            assert_eq!(text, format!("See `ctl service logs {}`.", number / 2));
        }

        assert_eq!(remedies.len(), MAX_SHARED_REMEDIES);
        assert_eq!(remedies[..2], ["0", "1"].map(|name| RemedyKind::ServiceLogs.of(name)));
    }
}
