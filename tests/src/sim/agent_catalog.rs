//! An agent's view of the cluster, built from assignments. It must match the cluster state
//! regardless of session and leader changes.

use std::collections::BTreeMap;

use shoal_proto::v1::Assignments;
use shoal_proto::v1::assignment_change::Change;

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Known(BTreeMap<(Kind, String), Change>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Peer,
    Network,
    Frontend,
    Endpoint,
    Container,
    Payload,
}

impl Known {
    /// Applies an assignments message, ignoring tasks, which the agent tracks separately.
    pub(super) fn take(&mut self, told: &Assignments) {
        if told.full {
            self.0.clear();
        }
        let told = told.clone().unpacked().expect("assignments from the manager should decode");
        for change in told.changes.into_iter().filter_map(|change| change.change) {
            let (kind, id) = match &change {
                Change::Task(_) | Change::RemoveTask(_) => continue,
                Change::Peer(one) => (Kind::Peer, &one.node_id),
                Change::Network(one) => (Kind::Network, &one.id),
                Change::Frontend(one) => (Kind::Frontend, &one.service_id),
                Change::Endpoint(one) => (Kind::Endpoint, &one.task_id),
                Change::Container(one) => (Kind::Container, &one.id),
                Change::Payload(one) => (Kind::Payload, &one.id),
                Change::RemovePeer(id) => (Kind::Peer, id),
                Change::RemoveNetwork(id) => (Kind::Network, id),
                Change::RemoveFrontend(id) => (Kind::Frontend, id),
                Change::RemoveEndpoint(id) => (Kind::Endpoint, id),
                Change::RemoveContainer(id) => (Kind::Container, id),
                Change::RemovePayload(id) => (Kind::Payload, id),
            };
            let key = (kind, id.clone());
            let is_removal = matches!(
                change,
                Change::RemovePeer(_)
                    | Change::RemoveNetwork(_)
                    | Change::RemoveFrontend(_)
                    | Change::RemoveEndpoint(_)
                    | Change::RemoveContainer(_)
                    | Change::RemovePayload(_)
            );
            match is_removal {
                true => drop(self.0.remove(&key)),
                false => drop(self.0.insert(key, change)),
            }
        }
    }

    /// Describes the first entry that differs between the two views.
    pub(super) fn difference(&self, other: &Self) -> Option<String> {
        let keys = self.0.keys().chain(other.0.keys());
        let differs = |key: &&(Kind, String)| self.0.get(*key) != other.0.get(*key);
        let key = keys.into_iter().find(differs)?;
        Some(format!("{key:?}: got {:?}, expected {:?}", self.0.get(key), other.0.get(key)))
    }
}
