//! Keeps a deployer out of a stack whose Git source has more access. The next sync would run the
//! deployer's files, secrets and images with the source's grants.

use shoal_proto::StackId;

use super::{Denied, OWNER_LABEL, Policy};
use crate::store::{Key, Object};

/// Prefixes of the grants that give a container no further access.
const HARMLESS_GRANTS: [&str; 3] = ["port=", "domain=", "quota-"];

impl Policy<'_> {
    /// Checks that the user has the access of the named stack's source, if there is one.
    pub(super) fn require_source_access(&self, stack: &str) -> Result<(), Denied> {
        // The automatic rollback of a sync has the grants that its source had at the time.
        let found = self.store.git_source(stack).filter(|source| source.user() != self.user);
        let Some(source) = found else { return Ok(()) };
        let mut grants = source.status.grants.clone();
        grants.retain(|grant| !HARMLESS_GRANTS.iter().any(|kind| grant.starts_with(kind)));
        let subject = format!("using stack {stack}, whose Git source has more access than you,");
        self.require_all(&grants, &subject)
    }

    /// Applies [`Self::require_source_access`] to the stack with this ID.
    pub(super) fn require_source_access_by_id(&self, id: Option<StackId>) -> Result<(), Denied> {
        self.stack_name(id).map_or(Ok(()), |name| self.require_source_access(&name))
    }

    /// Applies [`Self::require_source_access`] to the stack of `object`. Volumes are checked by name.
    pub(super) fn check_source_of(&self, object: &Object) -> Result<(), Denied> {
        match object {
            Object::Stack(one) => self.require_source_access(&one.spec.name),
            Object::GitSource(one) => self.require_source_access(&one.status.stack),
            Object::Restore(one) => self.require_source_access(&one.status.stack),
            Object::Service(one) => self.require_source_access_by_id(one.stack),
            Object::Network(one) => self.require_source_access_by_id(one.stack),
            Object::Task(one) => {
                let service = self.object(Key::Service(one.service));
                service.map_or(Ok(()), |service| self.check_source_of(&service))
            }
            Object::Payload(one) => {
                self.require_source_access_by_id(one.stack)?;
                let owner = one.spec.labels.get(OWNER_LABEL);
                owner.map_or(Ok(()), |stack| self.require_source_access(stack))
            }
            _ => Ok(()),
        }
    }
}
