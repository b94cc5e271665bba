//! The kinds of store objects. To add a kind, add a line to the table at the end of this file, a
//! type in [`super::object`], and its wire format in [`super::convert`] and `store.proto`. Keys,
//! tables, versioning and log encoding are generated from the table.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use imbl::OrdMap;
use shoal_proto::v1::{self, object::Object as Wire};
use shoal_proto::{
    AlertId, BackupId, CertificateId, ContainerId, GitSourceId, IdError, NetworkId, NodeId,
    NotifierId, PayloadId, ServiceId, StackId, TaskId, TokenId, VolumeId,
};

use super::alert::{Alert, Notifier};
use super::archive::{JobRun, PastAlert};
use super::backup_run::BackupRun;
use super::certificate::Certificate;
use super::change::Stamped;
use super::convert::ConvertError;
use super::git_source::GitSource;
use super::object::{
    Cluster, Container, Meta, Network, Node, Payload, Revision, RevisionId, Service, Stack, Task,
};
use super::restore::Restore;
use super::snapshot_record::SnapshotRecord;
use super::stack_revision::{StackRevision, StackRevisionId};
use super::token::Token;
use super::volume::Volume;

/// The ID of a singleton object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SingletonId;

impl fmt::Display for SingletonId {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        Ok(())
    }
}

impl FromStr for SingletonId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        if text.is_empty() { Ok(Self) } else { Err(IdError { text: text.to_owned() }) }
    }
}

/// Generates the per-kind code from each kind's ID type, ID expression, table name and display
/// prefix.
macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident($binding:ident: $id:ty = $found:expr) $table:ident $words:literal;)*) => {
        /// An object of any kind.
        #[derive(Debug, Clone, PartialEq)]
        pub enum Object {
            $($(#[$doc])* $kind(Arc<$kind>),)*
        }

        /// An object's id with its kind.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Key {
            $($(#[$doc])* $kind($id),)*
        }

        impl fmt::Display for Key {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$kind(id) => {
                        f.write_str($words)?;
                        fmt::Display::fmt(id, f)
                    })*
                }
            }
        }

        impl Object {
            /// Returns the object's kind and ID.
            #[must_use]
            pub fn key(&self) -> Key {
                match self {
                    $(Self::$kind($binding) => Key::$kind($found),)*
                }
            }

            /// Returns the object's version and timestamps.
            #[must_use]
            pub fn meta(&self) -> &Meta {
                match self {
                    $(Self::$kind(object) => &object.meta,)*
                }
            }

            pub(super) fn meta_mut(&mut self) -> &mut Meta {
                match self {
                    $(Self::$kind(object) => &mut Arc::make_mut(object).meta,)*
                }
            }
        }

        $(impl From<$kind> for Object {
            fn from(object: $kind) -> Self {
                Self::$kind(Arc::new(object))
            }
        }

        impl Stamped for $kind {
            fn meta_mut(&mut self) -> &mut Meta {
                &mut self.meta
            }
        })*

        /// All objects by id.
        #[derive(Debug, Clone, Default)]
        pub(super) struct Tables {
            $(pub(super) $table: OrdMap<$id, Arc<$kind>>,)*
        }

        impl Tables {
            pub(super) fn get(&self, key: Key) -> Option<Object> {
                match key {
                    $(Key::$kind(id) => self.$table.get(&id).cloned().map(Object::$kind),)*
                }
            }

            pub(super) fn insert(&mut self, object: Object) {
                match object {
                    $(Object::$kind(object) => {
                        let $binding = &object;
                        let id = $found;
                        self.$table.insert(id, object);
                    })*
                }
            }

            pub(super) fn remove(&mut self, key: Key) {
                match key {
                    $(Key::$kind(id) => drop(self.$table.remove(&id)),)*
                }
            }

            /// Returns the kinds whose tables are no longer shared with `earlier`.
            pub(super) fn changed_since(&self, earlier: &Self) -> Vec<v1::ObjectKind> {
                let tables = [$((v1::ObjectKind::$kind, self.$table.ptr_eq(&earlier.$table)),)*];
                let changed = tables.into_iter().filter(|(_, is_shared)| !is_shared);
                changed.map(|(kind, _)| kind).collect()
            }

            /// Returns all objects in the order of the kinds table below.
            pub(super) fn all(&self) -> impl Iterator<Item = Object> + '_ {
                let none = std::iter::empty();
                none$(.chain(self.$table.values().cloned().map(Object::$kind)))*
            }
        }

        impl From<&Object> for v1::Object {
            fn from(object: &Object) -> Self {
                let object = match object {
                    $(Object::$kind(object) => Wire::$kind((&**object).into()),)*
                };
                Self { object: Some(object) }
            }
        }

        impl TryFrom<v1::Object> for Object {
            type Error = ConvertError;

            fn try_from(object: v1::Object) -> Result<Self, ConvertError> {
                Ok(match object.object.ok_or(ConvertError::Unknown { what: "object" })? {
                    $(Wire::$kind(object) => $kind::try_from(object)?.into(),)*
                })
            }
        }

        impl From<Key> for v1::ObjectKey {
            fn from(key: Key) -> Self {
                let (kind, id) = match key {
                    $(Key::$kind(id) => (v1::ObjectKind::$kind, id.to_string()),)*
                };
                Self { kind: kind.into(), id }
            }
        }

        impl TryFrom<v1::ObjectKey> for Key {
            type Error = ConvertError;

            fn try_from(key: v1::ObjectKey) -> Result<Self, ConvertError> {
                match key.kind() {
                    $(v1::ObjectKind::$kind => Ok(Self::$kind(key.id.parse()?)),)*
                    v1::ObjectKind::Unspecified => Err(ConvertError::Unknown { what: "object" }),
                }
            }
        }
    };
}

// Each kind must come after the kinds that it references.
kinds! {
    /// The cluster.
    Cluster(_record: SingletonId = SingletonId) cluster "the cluster";
    /// An API token.
    Token(record: TokenId = record.id) tokens "token ";
    /// A node.
    Node(record: NodeId = record.id) nodes "node ";
    /// A stack.
    Stack(record: StackId = record.id) stacks "stack ";
    /// A network.
    Network(record: NetworkId = record.id) networks "network ";
    /// A version of a secret or config.
    Payload(record: PayloadId = record.id) payloads "payload ";
    /// A revision of a stack.
    StackRevision(record: StackRevisionId = record.id) stack_revisions "stack revision ";
    /// A service.
    Service(record: ServiceId = record.id) services "service ";
    /// A revision of a service's spec.
    Revision(record: RevisionId = record.id) revisions "revision ";
    /// The record of a named volume or a writable host path.
    Volume(record: VolumeId = record.id) volumes "volume ";
    /// A backup of the cluster or a stack.
    BackupRun(record: BackupId = record.id) backup_runs "backup run ";
    /// The record of a backup repository.
    SnapshotRecord(record: BackupId = record.id) snapshot_records "snapshot record ";
    /// A restore of a stack.
    Restore(record: StackId = record.id) restores "restore ";
    /// The Git source of a stack.
    GitSource(record: GitSourceId = record.id) git_sources "Git source ";
    /// An active alert.
    Alert(record: AlertId = record.id) alerts "alert ";
    /// A resolved alert.
    PastAlert(record: AlertId = record.id) past_alerts "past alert ";
    /// A run of a job.
    JobRun(record: RevisionId = record.id) job_runs "job run ";
    /// A destination for alerts.
    Notifier(record: NotifierId = record.id) notifiers "notifier ";
    /// The certificate of a routed host.
    Certificate(record: CertificateId = record.id) certificates "certificate ";
    /// A task.
    Task(record: TaskId = record.id) tasks "task ";
    /// A standalone container.
    Container(record: ContainerId = record.id) containers "container ";
}
