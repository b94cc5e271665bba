//! Stack restores as store objects. They reference nothing, because the stack may have been removed.
//! See [`crate::restore::stack_restore`].

use std::sync::Arc;

use shoal_proto::StackId;
use shoal_proto::v1::{StackRestore, StackRestorePlan, StackRestoreRecord};

use super::{ConvertError, Meta, Store};

/// A running or recent restore of a stack.
#[derive(Debug, Clone, PartialEq)]
pub struct Restore {
    /// The restore's own ID, which is also the batch of its volume operations.
    pub id: StackId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The part that clients see.
    pub status: StackRestore,
    /// The revision to deploy, with its secrets. `None` once the restore has ended.
    pub plan: Option<StackRestorePlan>,
}

impl Store {
    /// Returns all restores in ID order.
    pub fn restores(&self) -> impl Iterator<Item = &Arc<Restore>> {
        self.tables.restores.values()
    }

    /// Returns the running or most recent restore of the named stack.
    #[must_use]
    pub fn latest_restore(&self, stack: &str) -> Option<&Arc<Restore>> {
        let own = self.restores().filter(|restore| restore.status.stack == stack);
        own.max_by_key(|restore| restore.meta.created_version)
    }

    /// Returns the plan of the running restore that a batch of volume operations belongs to.
    pub(crate) fn restore_plan(&self, batch: &str) -> Option<&StackRestorePlan> {
        self.tables.restores.get(&batch.parse::<StackId>().ok()?)?.plan.as_ref()
    }
}

impl From<&Restore> for StackRestoreRecord {
    fn from(restore: &Restore) -> Self {
        Self {
            meta: Some((&restore.meta).into()),
            restore: Some(restore.status.clone()),
            plan: restore.plan.clone(),
        }
    }
}

impl TryFrom<StackRestoreRecord> for Restore {
    type Error = ConvertError;

    fn try_from(record: StackRestoreRecord) -> Result<Self, ConvertError> {
        let status = record.restore.unwrap_or_default();
        let mut plan = record.plan;
        if let Some(plan) = &mut plan {
            plan.accepted_routes
                .get_or_insert_with(|| super::old_formats::accepted_routes(&status));
        }
        Ok(Self { id: status.id.parse()?, meta: record.meta.into(), status, plan })
    }
}
