//! Keeps a deployer out of a stack whose Git source has more access. The next sync would run the
//! deployer's files, secrets and images with the source's grants.
//!
//! Earlier writes cannot be listed, because `exec`, `cp` and builds leave no trace in the store. A
//! new grant therefore assumes that every deployer who could write to the stack has done so.

use std::collections::BTreeSet;

use shoal_proto::StackId;
use shoal_proto::api::grant::{CONSTRAINT_PREFIX, SUBMODULE_PREFIX, grant_command};
use shoal_proto::v1::{Access, UserRole};

use super::{Denied, OWNER_LABEL, Policy, grant};
use crate::clock_random::Context;
use crate::store::{Change, Changes, Cluster, Key, Object, Store, Token};

/// Prefixes of the grants that give a container no further access.
const HARMLESS_GRANTS: [&str; 5] =
    ["port=", "domain=", "quota-", CONSTRAINT_PREFIX, SUBMODULE_PREFIX];
/// Number of former stack patterns from which further patterns are recorded as `*`.
const MAX_FORMER_PATTERNS: usize = 256;

pub(super) fn without_harmless(grants: &[String]) -> Vec<String> {
    let is_harmless = |grant: &str| HARMLESS_GRANTS.iter().any(|kind| grant.starts_with(kind));
    grants.iter().filter(|grant| !is_harmless(grant)).cloned().collect()
}

/// Returns the present and former deployers of `stack` who may gain access if its source receives
/// `grants`.
pub(crate) fn weaker_deployers(store: &Store, stack: &str, grants: &[String]) -> BTreeSet<String> {
    let grants = without_harmless(grants);
    if grants.is_empty() {
        return BTreeSet::new();
    }

    let present = store.tokens().filter(|token| {
        let policy = Policy::new(store, &token.access);
        policy.manages(stack) && policy.require_all(&grants, "").is_err()
    });
    let former = store.cluster().into_iter().flat_map(|cluster| &cluster.state.former_deployers);
    let former = former.filter(|(pattern, _)| grant::matches(pattern, stack));
    let former = former.map(|(_, user)| format!("former deployer {user}"));
    present.map(|token| token.author_name()).chain(former).collect()
}

/// Returns a warning that names the deployers whom `added_grants` of the source of `stack` lock out of
/// that stack, if there are any.
#[must_use]
pub fn lockout_warning(store: &Store, stack: &str, added_grants: &[String]) -> Option<String> {
    let grants = without_harmless(added_grants);
    let mut denials = Vec::from_iter(store.tokens().filter_map(|token| {
        let policy = Policy::new(store, &token.access);
        let denied = policy.require_all(&grants, "").err().filter(|_| policy.manages(stack))?;
        Some((token.author_name(), denied))
    }));
    denials.sort_by(|left, right| left.0.cmp(&right.0));

    let (first, denied) = denials.first()?;
    let lacking = Vec::from_iter(denied.needs().iter().map(|need| need.grant.to_string()));
    let remedy = if lacking.is_empty() {
        "only admins can use a stack whose source has the Docker socket".to_owned()
    } else {
        let command = grant_command(first, lacking.iter().map(String::as_str));
        format!("a deployer needs the source's grants too, as with \"{command}\"")
    };
    let names = Vec::from_iter(denials.iter().map(|(name, _)| name.as_str())).join(", ");
    Some(format!("{names} can no longer change stack {stack} or run commands in it; {remedy}"))
}

/// Returns the tokens and users whose permissions `changes` alters, with their new permissions.
/// Omits those that become admins.
pub(crate) fn changed_access<'a>(store: &'a Store, changes: &Changes) -> Vec<(&'a Token, Access)> {
    let edited = changes.as_slice().iter().filter_map(|change| {
        let (id, access) = match change {
            Change::Delete { key: Key::Token(id), .. } => (*id, Access::default()),
            Change::Put { object: Object::Token(new), .. } => (new.id, new.access.clone()),
            _ => return None,
        };
        let old = store.token(id).filter(|old| old.access != access)?;
        (access.role() != UserRole::Admin).then_some((&**old, access))
    });
    edited.collect()
}

/// Records the stack patterns that `changes` takes from deployers, whose files outlast their tokens.
pub fn record_former_deployers(store: &Store, context: &Context<'_>, changes: &mut Changes) {
    let Some(cluster) = store.cluster() else { return };
    for (old, access) in changed_access(store, changes) {
        if old.access.role() != UserRole::Deployer {
            continue;
        }

        let policy = Policy::new(store, &access);
        for pattern in old.access.stacks.iter().filter(|pattern| !policy.manages(pattern)) {
            if changes.cluster_mut().is_none() {
                changes.update(context, Cluster::clone(cluster));
            }
            if let Some(former) =
                changes.cluster_mut().map(|cluster| &mut cluster.state.former_deployers)
            {
                let key = if former.len() < MAX_FORMER_PATTERNS { pattern.as_str() } else { "*" };
                former.insert(key.to_owned(), old.author_name());
            }
        }
    }
}

impl Policy<'_> {
    /// Checks that the user has the access of the named stack's source, if there is one.
    pub(super) fn require_source_access(&self, stack: &str) -> Result<(), Denied> {
        // The automatic rollback of a sync has the grants that its source had at the time.
        let found = self.store.git_source(stack).filter(|source| source.user() != self.user);
        let Some(source) = found else { return Ok(()) };
        let grants = without_harmless(&source.status.grants);
        let subject = format!("using stack {stack}, whose Git source has more access than you,");
        self.require_all(&grants, &subject)
    }

    /// Checks that the pending changes keep the approvals that an admin requires, if `old` is a Git
    /// source. Removing the source counts, because the user could then create it again.
    pub(super) fn check_approval_is_kept(&self, old: &Object) -> Result<(), Denied> {
        let Object::GitSource(source) = old else { return Ok(()) };
        if !source.spec.require_approval || source.status.approval_required_by_deployer {
            return Ok(());
        }

        let action = match self.pending.get(&old.key()) {
            Some(Object::GitSource(new)) if new.spec.require_approval => return Ok(()),
            Some(_) => "turning off approval (--require-approval) for",
            None => "removing",
        };
        let stack = &source.status.stack;
        let subject =
            format!("{action} the Git source of {stack}, for which an admin requires approvals,");
        Err(Denied::Admin { subject })
    }

    /// Applies [`Self::require_source_access`] to the stack with this ID.
    pub(super) fn require_source_access_by_id(&self, id: Option<StackId>) -> Result<(), Denied> {
        self.stack_name(id).map_or(Ok(()), |name| self.require_source_access(&name))
    }

    /// Applies [`Self::require_source_access`] to the stack of `object`. Volumes are checked by name.
    pub(super) fn check_source_of(&self, object: &Object) -> Result<(), Denied> {
        match object {
            Object::Stack(stack) => self.require_source_access(&stack.spec.name),
            Object::GitSource(source) => self.require_source_access(&source.status.stack),
            Object::Restore(restore) => self.require_source_access(&restore.status.stack),
            Object::Service(service) => self.require_source_access_by_id(service.stack),
            Object::Network(network) => self.require_source_access_by_id(network.stack),
            Object::Task(task) => {
                let service = self.object(Key::Service(task.service));
                service.map_or(Ok(()), |service| self.check_source_of(&service))
            }
            Object::Payload(payload) => {
                self.require_source_access_by_id(payload.stack)?;
                let owner = payload.spec.labels.get(OWNER_LABEL);
                owner.map_or(Ok(()), |stack| self.require_source_access(stack))
            }
            _ => Ok(()),
        }
    }
}
