//! The flags with which tokens, users and OIDC rules get their permissions.

use anyhow::ensure;
use clap::{Args, ValueEnum};
use shoal_proto::v1::{Access, ListStacksRequest, UserRole};

use crate::client::Client;
use crate::ui::output;

/// The pattern of a deployer who manages every stack.
const ALL_STACKS: &str = "*";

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
    pub(super) stack: Vec<String>,
    /// Make an exception to a deployer's limits
    #[arg(long, value_name = "GRANT")]
    grant: Vec<String>,
}

impl From<NewAccess> for Access {
    fn from(NewAccess { role, stack: mut stacks, grant: grants }: NewAccess) -> Self {
        let role = UserRole::from(role);
        if role == UserRole::Deployer && stacks.is_empty() {
            stacks.push(ALL_STACKS.to_owned());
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
    pub(super) stack_add: Vec<String>,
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

    /// Returns the permissions that result from `old`. A deployer who becomes a viewer keeps the
    /// stacks, because a viewer without any sees the whole cluster.
    pub(super) fn apply(&self, old: &Access) -> anyhow::Result<Access> {
        let role = self.role.map_or(old.role(), UserRole::from);
        let keeps_grants = role == UserRole::Deployer || role == old.role();
        let has_all_stacks = old.stacks.iter().any(|pattern| pattern == ALL_STACKS);
        let keeps_stacks = keeps_grants || (role == UserRole::Viewer && !has_all_stacks);
        let edit = |old: &[String], keeps_old: bool, add: &[String], remove: &[String]| {
            for item in remove {
                ensure!(old.contains(item), "cannot remove {item}: it is not in {old:?}");
            }
            let kept = old.iter().filter(|entry| keeps_old && !remove.contains(entry));
            Ok(Vec::from_iter(kept.chain(add).cloned()))
        };
        let stacks = edit(&old.stacks, keeps_stacks, &self.stack_add, &self.stack_rm)?;
        let grants = edit(&old.grants, keeps_grants, &self.grant_add, &self.grant_rm)?;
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

/// Warns of the names in `patterns` that no stack has. They are not refused, because a deployer may
/// be about to create the stack.
pub(super) async fn warn_of_unknown_stacks(
    client: &Client,
    patterns: &[String],
) -> anyhow::Result<()> {
    let mut names = Vec::from_iter(patterns.iter().filter(|pattern| !pattern.contains('*')));
    if names.is_empty() {
        return Ok(());
    }
    for summary in client.list(ListStacksRequest::default()).await? {
        let spec = summary.stack.and_then(|stack| stack.spec).unwrap_or_default();
        names.retain(|name| **name != spec.name);
    }
    for name in names {
        output::note(format!("warning: no stack is named {name} yet; see \"ctl stack ls\""));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_of_role_keeps_the_limit_to_stacks() {
        for (before, role, after) in [
            ("shop", Role::Viewer, &["shop"][..]),
            ("shop", Role::Deployer, &["shop"][..]),
            ("shop", Role::Admin, &[][..]),
            ("*", Role::Viewer, &[][..]),
        ] {
            let stack = vec![before.to_owned()];
            let old = Access::from(NewAccess { role: Role::Deployer, stack, grant: Vec::new() });
            let change = AccessChange {
                role: Some(role),
                stack_add: Vec::new(),
                stack_rm: Vec::new(),
                grant_add: Vec::new(),
                grant_rm: Vec::new(),
            };
            assert_eq!(change.apply(&old).unwrap().stacks, after, "{before} as {role:?}");
        }
    }
}
