//! An agent's view of the cluster, built from assignments. It must match the cluster state
//! regardless of session and leader changes.

use std::collections::BTreeMap;

use shoal_proto::v1::Assignments;
use shoal_proto::v1::assignment_change::Change;

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct ClusterView(BTreeMap<(Kind, String), Change>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Peer,
    Network,
    Frontend,
    Endpoint,
    Container,
    Payload,
    Volume,
}

impl ClusterView {
    /// Applies an assignments message, ignoring tasks, which the agent tracks separately.
    pub(super) fn apply(&mut self, assignments: &Assignments) {
        if assignments.full {
            self.0.clear();
        }
        let assignments = assignments
            .clone()
            .decode_shared()
            .expect("assignments from the manager should decode");
        for change in assignments.changes.into_iter().filter_map(|change| change.change) {
            let (kind, id) = match &change {
                Change::Task(_) | Change::RemoveTask(_) => continue,
                Change::Peer(object) => (Kind::Peer, &object.node_id),
                Change::Network(object) => (Kind::Network, &object.id),
                Change::Frontend(object) => (Kind::Frontend, &object.service_id),
                Change::Endpoint(object) => (Kind::Endpoint, &object.task_id),
                Change::Container(object) => (Kind::Container, &object.id),
                Change::Payload(object) => (Kind::Payload, &object.id),
                Change::Volume(object) => (Kind::Volume, &object.id),
                Change::RemoveVolume(id) => (Kind::Volume, id),
                Change::RemovePeer(id) => (Kind::Peer, id),
                Change::IngressSettings(_)
                | Change::Certificate(_)
                | Change::RemoveCertificate(_)
                | Change::VolumeSteps(_)
                | Change::StandbyTasks(_)
                | Change::UpcomingTasks(_) => continue,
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
                    | Change::RemoveVolume(_)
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
