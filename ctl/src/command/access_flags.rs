//! The flags with which tokens, users and OIDC rules get their permissions.

use anyhow::ensure;
use clap::{Args, ValueEnum};
use shoal_proto::v1::{Access, UserRole};

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Role {
    /// Read state and logs, without secrets or environment values
    Viewer,
    /// Build, deploy and debug stacks, without access to the hosts
    Deployer,
    /// Do everything; equivalent to root on every node
    Admin,
}

impl From<Role> for UserRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Viewer => Self::Viewer,
            Role::Deployer => Self::Deployer,
            Role::Admin => Self::Admin,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct NewAccess {
    /// Role to give
    #[arg(long, value_enum)]
    role: Role,
    /// Limit a deployer or viewer to matching stacks, such as shop or 'pr-*' (default: all stacks)
    #[arg(long, value_name = "PATTERN")]
    stack: Vec<String>,
    /// Make an exception to a deployer's limits
    #[arg(long, value_name = "GRANT")]
    grant: Vec<String>,
}

impl From<NewAccess> for Access {
    fn from(NewAccess { role, stack: mut stacks, grant: grants }: NewAccess) -> Self {
        let role = UserRole::from(role);
        if role == UserRole::Deployer && stacks.is_empty() {
            stacks.push("*".to_owned());
        }
        Self { role: role.into(), stacks, grants }
    }
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct AccessChange {
    /// Change the role
    #[arg(long, value_enum)]
    role: Option<Role>,
    /// Add a stack pattern to a deployer or viewer
    #[arg(long, value_name = "PATTERN")]
    stack_add: Vec<String>,
    /// Remove a stack pattern from a deployer or viewer
    #[arg(long, value_name = "PATTERN")]
    stack_rm: Vec<String>,
    /// Add a grant
    #[arg(long, value_name = "GRANT")]
    pub(super) grant_add: Vec<String>,
    /// Remove a grant; services that use it keep running
    #[arg(long, value_name = "GRANT")]
    pub(super) grant_rm: Vec<String>,
}

impl AccessChange {
    pub(super) fn changes_only_grants(&self) -> bool {
        self.role.is_none() && self.stack_add.is_empty() && self.stack_rm.is_empty()
    }

    /// Returns the permissions that result from `old`.
    pub(super) fn apply(&self, old: &Access) -> anyhow::Result<Access> {
        let role = self.role.map_or(old.role(), UserRole::from);
        let keeps_lists = role == UserRole::Deployer || role == old.role();
        let edit = |old: &[String], add: &[String], remove: &[String]| {
            for item in remove {
                ensure!(old.contains(item), "cannot remove {item}: it is not in {old:?}");
            }
            let kept = old.iter().filter(|entry| keeps_lists && !remove.contains(entry));
            Ok(Vec::from_iter(kept.chain(add).cloned()))
        };
        let stacks = edit(&old.stacks, &self.stack_add, &self.stack_rm)?;
        let grants = edit(&old.grants, &self.grant_add, &self.grant_rm)?;
        ensure!(
            role != UserRole::Deployer || !stacks.is_empty(),
            "a deployer needs at least one stack; add --stack-add PATTERN"
        );
        ensure!(
            !old.is_limited_viewer() || !stacks.is_empty() || self.role.is_some(),
            "a viewer without stacks sees the whole cluster; to confirm that, add --role viewer"
        );
        Ok(Access { role: role.into(), stacks, grants })
    }
}
