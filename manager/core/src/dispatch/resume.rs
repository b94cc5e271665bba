//! Session resumption. A node lists the digests of the objects that it has, and the leader sends
//! the others and names those that are outdated.
//!
//! Only content is compared, so the two sides need no common history. An object that two versions
//! encode differently is sent again.

use std::collections::BTreeMap;

use prost::{DecodeError, Message as _};
use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::{AssignmentChange, Assignments, KnownAssignments, Task};

const DIGEST_LEN: usize = 16;
/// Maximum number of objects that a node lists, which fill half of the largest Hello. Any further
/// objects are sent again.
const MAX_DIGESTS: usize = 1 << 17;

/// Identifies the content of an assigned object. The hash is cryptographic, because workers choose
/// part of the content that other nodes receive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Digest([u8; DIGEST_LEN]);

impl Digest {
    /// Hashes an encoded [`AssignmentChange`].
    pub(crate) fn of_encoded(change: &[u8]) -> Self {
        let mut prefix = [0; DIGEST_LEN];
        let hash = ring::digest::digest(&ring::digest::SHA256, change);
        prefix.copy_from_slice(&hash.as_ref()[..DIGEST_LEN]);
        Self(prefix)
    }

    /// Hashes a change. Ignores the status of a live task, which is not echoed back to its node.
    pub(crate) fn of(change: &AssignmentChange) -> Self {
        let is_live =
            |task: &Task| task.status.as_ref().is_some_and(|status| !status.state().is_terminal());
        Self::of_encoded(&match &change.change {
            Some(Change::Task(task)) if is_live(task) => {
                let change = Some(Change::Task(Task { status: None, ..task.clone() }));
                AssignmentChange { change }.encode_to_vec()
            }
            _ => change.encode_to_vec(),
        })
    }
}

/// The leader's comparison of a node's digests with its current assignments.
pub(crate) struct Comparison {
    /// The digests that the node has or is about to receive, each with its position in the node's
    /// list for as long as no current object has matched it.
    digests: BTreeMap<u128, Option<u32>>,
}

impl Comparison {
    /// Returns `None` if the list is malformed or too long.
    pub(crate) fn new(known: &KnownAssignments) -> Option<Self> {
        let (digests, rest) = known.digests.as_chunks::<DIGEST_LEN>();
        let numbers = digests.iter().copied().map(u128::from_le_bytes);
        (rest.is_empty() && digests.len() <= MAX_DIGESTS)
            .then(|| Self { digests: numbers.zip((0..).map(Some)).collect() })
    }

    /// Records a current object, and returns whether it must be sent.
    pub(crate) fn add(&mut self, digest: Digest) -> bool {
        self.digests.insert(u128::from_le_bytes(digest.0), None).is_none()
    }

    /// Returns the positions of the digests that no current object has.
    pub(crate) fn outdated(self) -> Vec<u32> {
        self.digests.into_values().flatten().collect()
    }
}

/// A node's record of the objects that it has received. It outlives sessions, and must see every
/// message that the node applies.
#[derive(Debug, Default)]
pub struct Received {
    /// Epoch of the last full snapshot.
    epoch: Option<u64>,
    digests: BTreeMap<ObjectKey, Digest>,
}

type ObjectKey = (Kind, Box<str>);

impl Received {
    /// Returns the list for a Hello, or `None` if the node needs a full snapshot.
    #[must_use]
    pub fn known(&self) -> Option<KnownAssignments> {
        let digests = self.digests.values().take(MAX_DIGESTS).flat_map(|digest| digest.0);
        Some(KnownAssignments { epoch: self.epoch?, digests: digests.collect() })
    }

    /// Records a message and returns it with everything in `changes`. The first message of a resumed
    /// session becomes an ordinary delta.
    ///
    /// # Errors
    ///
    /// Fails without recording anything if a shared change cannot be decoded.
    pub fn record(&mut self, message: Assignments) -> Result<Assignments, DecodeError> {
        let shared = message.shared.iter().map(|change| Digest::of_encoded(change));
        let digests: Vec<Digest> = message.changes.iter().map(Digest::of).chain(shared).collect();
        let mut message = message.decode_shared()?;

        let mut outdated = Vec::new();
        if message.full {
            *self = Self { epoch: message.epoch, ..Self::default() };
        } else if message.sequence == 1 {
            outdated = self.take_outdated(&std::mem::take(&mut message.outdated));
        }

        for (change, digest) in message.changes.iter().zip(digests) {
            let Some((kind, id, exists)) = change.change.as_ref().map(subject) else { continue };
            match exists {
                true => self.digests.insert((kind, id.into()), digest),
                false => self.digests.remove(&(kind, id.into())),
            };
        }

        let removed = outdated.into_iter().filter(|key| !self.digests.contains_key(key));
        message.changes.extend(removed.map(|key| AssignmentChange { change: Some(removal(key)) }));
        Ok(message)
    }

    /// Removes the objects at `positions`, and those that did not fit into the list.
    fn take_outdated(&mut self, positions: &[u32]) -> Vec<ObjectKey> {
        let keys: Vec<&ObjectKey> = self.digests.keys().collect();
        let positions = positions.iter().map(|at| *at as usize).chain(MAX_DIGESTS..keys.len());
        let mut taken: Vec<ObjectKey> =
            positions.filter_map(|at| keys.get(at).copied().cloned()).collect();
        taken.retain(|key| self.digests.remove(key).is_some());
        taken
    }
}

/// The kinds of assigned objects. Endpoints are last, because they are the cheapest to send again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Task,
    Payload,
    Volume,
    VolumeSteps,
    StandbyTasks,
    UpcomingTasks,
    IngressSettings,
    Certificate,
    Peer,
    Network,
    Frontend,
    Container,
    Endpoint,
}

/// Returns the kind and ID of the changed object, and whether it exists afterwards.
fn subject(change: &Change) -> (Kind, &str, bool) {
    match change {
        Change::Task(object) => (Kind::Task, object.id.as_str(), true),
        Change::RemoveTask(id) => (Kind::Task, id.as_str(), false),
        Change::Payload(object) => (Kind::Payload, object.id.as_str(), true),
        Change::RemovePayload(id) => (Kind::Payload, id.as_str(), false),
        Change::Volume(object) => (Kind::Volume, object.id.as_str(), true),
        Change::RemoveVolume(id) => (Kind::Volume, id.as_str(), false),
        Change::Certificate(object) => (Kind::Certificate, object.id.as_str(), true),
        Change::RemoveCertificate(id) => (Kind::Certificate, id.as_str(), false),
        Change::Peer(object) => (Kind::Peer, object.node_id.as_str(), true),
        Change::RemovePeer(id) => (Kind::Peer, id.as_str(), false),
        Change::Network(object) => (Kind::Network, object.id.as_str(), true),
        Change::RemoveNetwork(id) => (Kind::Network, id.as_str(), false),
        Change::Frontend(object) => (Kind::Frontend, object.service_id.as_str(), true),
        Change::RemoveFrontend(id) => (Kind::Frontend, id.as_str(), false),
        Change::Container(object) => (Kind::Container, object.id.as_str(), true),
        Change::RemoveContainer(id) => (Kind::Container, id.as_str(), false),
        Change::Endpoint(object) => (Kind::Endpoint, object.task_id.as_str(), true),
        Change::RemoveEndpoint(id) => (Kind::Endpoint, id.as_str(), false),
        Change::VolumeSteps(all) => (Kind::VolumeSteps, "", *all != Default::default()),
        Change::StandbyTasks(all) => (Kind::StandbyTasks, "", !all.tasks.is_empty()),
        Change::UpcomingTasks(all) => (Kind::UpcomingTasks, "", !all.tasks.is_empty()),
        Change::IngressSettings(_) => (Kind::IngressSettings, "", true),
    }
}

/// Returns the change that has the same effect as omitting the object from a full snapshot.
fn removal((kind, id): ObjectKey) -> Change {
    match kind {
        Kind::Task => Change::RemoveTask(id.into()),
        Kind::Payload => Change::RemovePayload(id.into()),
        Kind::Volume => Change::RemoveVolume(id.into()),
        Kind::Certificate => Change::RemoveCertificate(id.into()),
        Kind::Peer => Change::RemovePeer(id.into()),
        Kind::Network => Change::RemoveNetwork(id.into()),
        Kind::Frontend => Change::RemoveFrontend(id.into()),
        Kind::Container => Change::RemoveContainer(id.into()),
        Kind::Endpoint => Change::RemoveEndpoint(id.into()),
        Kind::VolumeSteps => Change::VolumeSteps(Default::default()),
        Kind::StandbyTasks => Change::StandbyTasks(Default::default()),
        Kind::UpcomingTasks => Change::UpcomingTasks(Default::default()),
        Kind::IngressSettings => Change::IngressSettings(Default::default()),
    }
}

#[cfg(test)]
mod tests;
