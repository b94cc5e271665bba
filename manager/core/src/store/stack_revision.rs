//! A recorded state of a stack. See [`crate::stack::history`].

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use shoal_proto::Timestamp;
use shoal_proto::v1::{self, Author, ServiceSpec, StackSource, StackSpec};
use shoal_proto::{IdError, StackId};

use super::{ConvertError, Key, Meta, Service, Store};

/// ID of a stack revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StackRevisionId {
    /// The owning stack.
    pub stack: StackId,
    /// Revision number within the stack, starting at 1.
    pub number: u64,
}

impl fmt::Display for StackRevisionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.stack, self.number)
    }
}

impl FromStr for StackRevisionId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let error = || IdError { text: text.to_owned() };
        let (stack, number) = text.split_once('.').ok_or_else(error)?;
        Ok(Self { stack: stack.parse()?, number: number.parse().map_err(|_| error())? })
    }
}

/// How a stack's revision came about, or how it ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RevisionKind {
    /// A deploy, a restore, a clone or an image update.
    Deployed,
    /// The return to the revision with this number.
    Rollback(u64),
    /// The changes made by hand since a deploy.
    Edited,
    /// It was rolled back because its rollout failed.
    Failed,
    /// It was replaced before its services could run.
    Incomplete,
    /// The changes made by hand to an incomplete revision.
    EditedIncomplete,
}

impl RevisionKind {
    fn encode(self) -> (v1::StackRevisionKind, u64) {
        use v1::StackRevisionKind as Stored;
        match self {
            Self::Deployed => (Stored::Deployed, 0),
            Self::Rollback(number) => (Stored::Rollback, number),
            Self::Edited => (Stored::Edited, 0),
            Self::Failed => (Stored::Failed, 0),
            Self::Incomplete => (Stored::Incomplete, 0),
            Self::EditedIncomplete => (Stored::EditedIncomplete, 0),
        }
    }

    fn decode(revision: &v1::StackRevision) -> Self {
        use v1::StackRevisionKind as Stored;
        match revision.kind() {
            Stored::Unspecified => super::old_formats::revision_kind(&revision.origin),
            Stored::Deployed => Self::Deployed,
            Stored::Rollback => Self::Rollback(revision.restored_revision),
            Stored::Edited => Self::Edited,
            Stored::Failed => Self::Failed,
            Stored::Incomplete => Self::Incomplete,
            Stored::EditedIncomplete => Self::EditedIncomplete,
        }
    }
}

/// A state that a stack can be rolled back to. It is deleted with its stack.
#[derive(Debug, Clone, PartialEq)]
pub struct StackRevision {
    /// The revision ID.
    pub id: StackRevisionId,
    /// Version and timestamps.
    pub meta: Meta,
    /// All services of the stack. Networks are keyed by name, and payloads by version ID.
    pub snapshot: StackSpec,
    /// Full names of the services in the snapshot that the deployed spec did not contain.
    pub undeclared: Vec<String>,
    /// The compose source, if the client sent it.
    pub source: Option<StackSource>,
    /// The user who deployed the revision.
    pub author: Option<Author>,
    /// The changes that the stack's files did not have while this was the latest revision.
    pub edits: v1::StackEdits,
    /// Human-readable cause of the revision.
    pub origin: String,
    /// The meaning of `origin`, on which rollbacks depend.
    pub kind: RevisionKind,
    /// The changes in one line.
    pub description: String,
    /// When the one-shot services of the previous revision had completed, by full service name. A
    /// restore to an exact time needs that, so it is empty in a stack without a continuous backup.
    pub earlier_completions: BTreeMap<String, Timestamp>,
}

impl StackRevision {
    /// Returns the commit from which the revision comes, if a Git source deployed it.
    #[must_use]
    pub fn commit(&self) -> Option<&v1::GitCommit> {
        self.source.as_ref()?.commit.as_ref()
    }

    /// Returns the objects that a rollback needs. Networks can be created again from their specs.
    pub(super) fn references(&self) -> Vec<Key> {
        let own = self.snapshot.payloads.iter().filter(|payload| !payload.external);
        let payloads = own.filter_map(|payload| payload.key.parse().ok()).map(Key::Payload);
        payloads.chain([Key::Stack(self.id.stack)]).collect()
    }
}

impl Store {
    /// Returns the latest revision of the stack `name`.
    pub(crate) fn latest_revision(&self, name: &str) -> Option<&Arc<StackRevision>> {
        self.stack_revisions(self.stack_by_name(name)?.id).next_back()
    }

    /// Returns a stack's retained revisions, oldest first.
    pub fn stack_revisions(
        &self,
        stack: StackId,
    ) -> impl DoubleEndedIterator<Item = &Arc<StackRevision>> {
        let [first, last] = [0, u64::MAX].map(|number| StackRevisionId { stack, number });
        self.tables.stack_revisions.range(first..=last).map(|(_, revision)| revision)
    }

    /// Returns a service's entry in its stack's spec, or in the latest revision if that deploy left
    /// the service out.
    pub(crate) fn declaration(&self, service: &Service) -> Option<&v1::StackService> {
        let stack = self.stack(service.stack?)?;
        let last = self.stack_revisions(stack.id).next_back();
        let recorded = last.into_iter().flat_map(|last| &last.snapshot.services);
        stack
            .spec
            .services
            .iter()
            .chain(recorded)
            .find(|declared| *declared.name == *service.short_name)
    }

    /// Returns the service specs that are in use or that a rollback can restore.
    pub(crate) fn retained_specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        let services = self.services().filter(|service| !service.removing).flat_map(|service| {
            self.revisions(service.id).map(|revision| &*revision.spec).chain([&*service.spec])
        });
        let recorded =
            self.tables.stack_revisions.values().flat_map(|revision| &revision.snapshot.services);
        services.chain(recorded.filter_map(|service| service.spec.as_ref()))
    }
}

impl From<&StackRevision> for v1::StackRevision {
    fn from(revision: &StackRevision) -> Self {
        let (kind, restored_revision) = revision.kind.encode();
        Self {
            meta: Some((&revision.meta).into()),
            stack_id: revision.id.stack.to_string(),
            number: revision.id.number,
            snapshot: Some(revision.snapshot.clone()),
            undeclared: revision.undeclared.clone(),
            source: revision.source.clone(),
            author: revision.author.clone(),
            edits: Some(revision.edits.clone()).filter(|edits| *edits != Default::default()),
            origin: revision.origin.clone(),
            kind: kind.into(),
            restored_revision,
            earlier_completions: revision.earlier_completions.clone(),
            description: revision.description.clone(),
        }
    }
}

impl TryFrom<v1::StackRevision> for StackRevision {
    type Error = ConvertError;

    fn try_from(revision: v1::StackRevision) -> Result<Self, ConvertError> {
        Ok(Self {
            kind: RevisionKind::decode(&revision),
            id: StackRevisionId { stack: revision.stack_id.parse()?, number: revision.number },
            meta: revision.meta.into(),
            snapshot: revision.snapshot.unwrap_or_default(),
            undeclared: revision.undeclared,
            source: revision.source,
            author: revision.author,
            edits: revision.edits.unwrap_or_default(),
            origin: revision.origin,
            description: revision.description,
            earlier_completions: revision.earlier_completions,
        })
    }
}
