//! Conversions between store objects and `shoal.v1` messages.

use std::num::NonZeroU64;
use std::sync::Arc;

use shoal_proto::v1;
use shoal_proto::{IdError, PROTOCOL_VERSION, StackId};

use super::change::{Change, Observation};
use super::object::{
    Attachment, Cluster, ColocatedTask, Container, Meta, Network, Node, Payload, Predecessor,
    Revision, RevisionId, Service, Slot, Stack, Task, Vip,
};

/// Error returned when a message is not a valid object or change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConvertError {
    /// An ID is malformed.
    #[error(transparent)]
    Id(#[from] IdError),
    /// An address or subnet is malformed.
    #[error("{text:?} is not an address")]
    Address {
        /// The invalid input.
        text: String,
    },
    /// The cluster has activated a protocol version that this build does not support.
    #[error(
        "the cluster uses protocol version {0}, but this version of Shoal supports only \
         {PROTOCOL_VERSION}; upgrade Shoal on this node"
    )]
    NewerProtocol(u32),
    /// A kind of object or change that this version does not know.
    #[error("unknown {what}; it was written by a newer version")]
    Unknown {
        /// The unknown item: "object", "change" or "report".
        what: &'static str,
    },
}

fn address<T: std::str::FromStr>(text: &str) -> Result<T, ConvertError> {
    text.parse().map_err(|_| ConvertError::Address { text: text.to_owned() })
}

fn optional<T>(
    text: &str,
    parse: impl Fn(&str) -> Result<T, ConvertError>,
) -> Result<Option<T>, ConvertError> {
    if text.is_empty() { Ok(None) } else { parse(text).map(Some) }
}

fn text_of<T: ToString>(value: &Option<T>) -> String {
    value.as_ref().map(ToString::to_string).unwrap_or_default()
}

fn stack_id(text: &str) -> Result<Option<StackId>, ConvertError> {
    optional(text, |text| Ok(text.parse()?))
}

impl From<&Meta> for v1::Meta {
    fn from(meta: &Meta) -> Self {
        Self {
            version: meta.version,
            created_version: meta.created_version,
            created_at: Some(meta.created_at),
            updated_at: Some(meta.updated_at),
        }
    }
}

impl From<Option<v1::Meta>> for Meta {
    fn from(meta: Option<v1::Meta>) -> Self {
        let meta = meta.unwrap_or_default();
        Self {
            version: meta.version,
            created_version: meta.created_version,
            created_at: meta.created_at.unwrap_or_default(),
            updated_at: meta.updated_at.unwrap_or_default(),
        }
    }
}

impl From<&Node> for v1::Node {
    fn from(node: &Node) -> Self {
        Self {
            id: node.id.to_string(),
            meta: Some((&node.meta).into()),
            spec: Some(node.spec.clone()),
            description: Some(node.description.clone()),
            status: Some(node.status.clone()),
            raft_id: node.raft_id.map_or(0, NonZeroU64::get),
            overlay_address: node
                .overlay_address
                .map(|address| address.to_string())
                .unwrap_or_default(),
            // The control API fills in the remaining fields.
            ..Self::default()
        }
    }
}

impl TryFrom<v1::Node> for Node {
    type Error = ConvertError;

    fn try_from(node: v1::Node) -> Result<Self, ConvertError> {
        Ok(Self {
            id: node.id.parse()?,
            meta: node.meta.into(),
            spec: node.spec.unwrap_or_default(),
            description: node.description.unwrap_or_default(),
            status: node.status.unwrap_or_default(),
            raft_id: NonZeroU64::new(node.raft_id),
            overlay_address: node.overlay_address.parse().ok(),
        })
    }
}

impl From<&Vip> for v1::Vip {
    fn from(vip: &Vip) -> Self {
        Self {
            network_id: vip.network.to_string(),
            address: vip.address.to_string(),
            stable: vip.stable,
            ..Self::default()
        }
    }
}

impl From<&Service> for v1::Service {
    fn from(service: &Service) -> Self {
        Self {
            id: service.id.to_string(),
            meta: Some((&service.meta).into()),
            spec: Some((*service.spec).clone()),
            stack_id: text_of(&service.stack),
            short_name: service.short_name.to_string(),
            spec_version: service.spec_version,
            vips: service.vips.iter().map(Into::into).collect(),
            ports: service.ports.clone(),
            removing: service.removing,
            revisions: Vec::new(),
            run: Some(service.run).filter(|run| *run != v1::RunStatus::default()),
            last_spec_version: service.last_spec_version,
            update: Some(service.update.clone()),
            job: Some(service.job.clone()),
            untrusted_tag: service.untrusted_tag,
            image_limits: service.image_limits.clone(),
            image_platforms: service.image_platforms.clone(),
            image_update: Some((*service.image_update).clone())
                .filter(|status| *status != Default::default()),
            registry_auth_id: text_of(&service.registry_auth),
            imposed_constraints: service.imposed_constraints.clone(),
            keeps_cloud_metadata: service.keeps_cloud_metadata,
            strict_mounts: service.strict_mounts,
        }
    }
}

impl TryFrom<v1::Service> for Service {
    type Error = ConvertError;

    fn try_from(service: v1::Service) -> Result<Self, ConvertError> {
        let vip = |vip: v1::Vip| {
            Ok(Vip {
                network: vip.network_id.parse()?,
                address: address(&vip.address)?,
                stable: vip.stable,
            })
        };
        Ok(Self {
            id: service.id.parse()?,
            meta: service.meta.into(),
            spec: Arc::new(service.spec.unwrap_or_default()),
            stack: stack_id(&service.stack_id)?,
            short_name: service.short_name.into(),
            spec_version: service.spec_version,
            vips: service.vips.into_iter().map(vip).collect::<Result<_, ConvertError>>()?,
            ports: service.ports,
            removing: service.removing,
            last_spec_version: service.last_spec_version,
            update: service.update.unwrap_or_default(),
            run: service.run.unwrap_or_default(),
            job: service.job.unwrap_or_default(),
            untrusted_tag: service.untrusted_tag,
            image_limits: service.image_limits,
            image_platforms: service.image_platforms,
            imposed_constraints: service.imposed_constraints,
            keeps_cloud_metadata: service.keeps_cloud_metadata,
            strict_mounts: service.strict_mounts,
            image_update: Box::new(service.image_update.unwrap_or_default()),
            registry_auth: optional(&service.registry_auth_id, |text| Ok(text.parse()?))?,
        })
    }
}

impl From<&Revision> for v1::Revision {
    fn from(revision: &Revision) -> Self {
        Self {
            meta: Some((&revision.meta).into()),
            service_id: revision.id.service.to_string(),
            number: revision.id.number,
            spec: Some((*revision.spec).clone()),
            spec_version: revision.spec_version,
            origin: revision.origin.clone(),
            restored_revision: Some(revision.restored.unwrap_or(0)),
            failed: revision.failed,
            has_new_ports: revision.has_new_ports,
            user: revision.user.clone(),
            stack_revision: revision.stack_revision.unwrap_or(0),
        }
    }
}

impl TryFrom<v1::Revision> for Revision {
    type Error = ConvertError;

    fn try_from(revision: v1::Revision) -> Result<Self, ConvertError> {
        let (service, number) = (revision.service_id.parse()?, revision.number);
        Ok(Self {
            restored: super::old_formats::restored_revision(&revision),
            id: RevisionId { service, number },
            meta: revision.meta.into(),
            spec: Arc::new(revision.spec.unwrap_or_default()),
            spec_version: revision.spec_version,
            origin: revision.origin,
            failed: revision.failed,
            has_new_ports: revision.has_new_ports,
            user: revision.user,
            stack_revision: (revision.stack_revision != 0).then_some(revision.stack_revision),
        })
    }
}

/// Converts a revision to its API representation.
impl From<&Revision> for v1::ServiceRevision {
    fn from(revision: &Revision) -> Self {
        Self {
            number: revision.id.number,
            spec: Some((*revision.spec).clone()),
            created_at: Some(revision.meta.created_at),
            spec_version: revision.spec_version,
            origin: revision.origin.clone(),
            user: revision.user.clone(),
            stack_revision: revision.stack_revision.unwrap_or(0),
            commit: None,
        }
    }
}

impl From<&Attachment> for v1::NetworkAttachment {
    fn from(attachment: &Attachment) -> Self {
        Self {
            network_id: attachment.network.to_string(),
            address: attachment.address.to_string(),
            aliases: attachment.aliases.clone(),
            stable: attachment.stable,
            address6: String::new(),
        }
    }
}

impl TryFrom<v1::NetworkAttachment> for Attachment {
    type Error = ConvertError;

    fn try_from(attachment: v1::NetworkAttachment) -> Result<Self, ConvertError> {
        Ok(Self {
            network: attachment.network_id.parse()?,
            address: address(&attachment.address)?,
            aliases: attachment.aliases,
            stable: attachment.stable,
        })
    }
}

impl From<&Task> for v1::Task {
    fn from(task: &Task) -> Self {
        Self { spec: Some((*task.spec).clone()), ..Task::wire_without_spec(task) }
    }
}

impl Task {
    /// Converts a task to its wire format without copying the spec.
    pub(crate) fn wire_without_spec(task: &Self) -> v1::Task {
        v1::Task {
            id: task.id.to_string(),
            meta: Some((&task.meta).into()),
            service_id: task.service.to_string(),
            service_name: task.service_name.to_string(),
            slot: task.slot.0,
            node_id: text_of(&task.node),
            spec: None,
            spec_version: task.spec_version,
            desired_state: task.desired.into(),
            status: Some(task.status.clone()),
            networks: task.networks.iter().map(Into::into).collect(),
            ports: task.ports.clone(),
            not_before: task.not_before,
            failures: task.failures,
            first_start: task.first_start,
            untrusted_tag: task.untrusted_tag,
            image_limits: Vec::new(),
            dependencies: Vec::new(),
            port_gate: None,
            departure: None,
            strict_mounts: false,
            stop_grace_period: None,
            revision: 0,
            health: None,
            waiting_for: task.waiting_for.clone(),
            generic_resources: task.generic_resources.clone(),
            stop_reason: task.stop_reason.clone(),
            preempted: task.preempted,
            volume_warning: task.volume_warning.clone(),
            volume_claims: task.volume_claims.clone(),
            pinned_node_id: text_of(&task.pinned_node),
            job_iteration: task.job_iteration,
            moving: task.moving,
            predecessors: task.predecessors.iter().map(Into::into).collect(),
            storage_superseded: task.storage_superseded,
            manual_stop: task.manual_stop.into(),
            dormant: task.dormant,
            colocated_tasks: task.colocated_tasks.iter().map(Into::into).collect(),
        }
    }
}

impl From<&ColocatedTask> for v1::ColocatedTask {
    fn from(colocated: &ColocatedTask) -> Self {
        Self {
            service: colocated.service.clone(),
            task_id: colocated.task.to_string(),
            slot: colocated.slot.0,
        }
    }
}

impl TryFrom<v1::ColocatedTask> for ColocatedTask {
    type Error = ConvertError;

    fn try_from(colocated: v1::ColocatedTask) -> Result<Self, ConvertError> {
        Ok(Self {
            service: colocated.service,
            task: colocated.task_id.parse()?,
            slot: Slot(colocated.slot),
        })
    }
}

impl From<&Predecessor> for v1::Predecessor {
    fn from(predecessor: &Predecessor) -> Self {
        Self {
            task_id: predecessor.task.to_string(),
            same_spec: predecessor.same_spec,
            start_first: predecessor.start_first,
        }
    }
}

impl TryFrom<v1::Predecessor> for Predecessor {
    type Error = ConvertError;

    fn try_from(predecessor: v1::Predecessor) -> Result<Self, ConvertError> {
        Ok(Self {
            task: predecessor.task_id.parse()?,
            same_spec: predecessor.same_spec,
            start_first: predecessor.start_first,
        })
    }
}

impl TryFrom<v1::Task> for Task {
    type Error = ConvertError;

    fn try_from(task: v1::Task) -> Result<Self, ConvertError> {
        Ok(Self {
            id: task.id.parse()?,
            meta: task.meta.into(),
            service: task.service_id.parse()?,
            service_name: task.service_name.as_str().into(),
            slot: Slot(task.slot),
            node: optional(&task.node_id, |text| Ok(text.parse()?))?,
            spec_version: task.spec_version,
            desired: task.desired_state(),
            spec: Arc::new(task.spec.unwrap_or_default()),
            status: task.status.unwrap_or_default(),
            networks: task
                .networks
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_, ConvertError>>()?,
            ports: task.ports,
            not_before: task.not_before,
            failures: task.failures,
            first_start: task.first_start,
            untrusted_tag: task.untrusted_tag,
            waiting_for: task.waiting_for,
            generic_resources: task.generic_resources,
            stop_reason: task.stop_reason,
            preempted: task.preempted,
            volume_warning: task.volume_warning,
            volume_claims: task.volume_claims,
            pinned_node: optional(&task.pinned_node_id, |text| Ok(text.parse()?))?,
            job_iteration: task.job_iteration,
            moving: task.moving,
            predecessors: task
                .predecessors
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_, ConvertError>>()?,
            storage_superseded: task.storage_superseded,
            manual_stop: task.manual_stop.try_into().unwrap_or_default(),
            dormant: task.dormant,
            colocated_tasks: task
                .colocated_tasks
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_, ConvertError>>()?,
        })
    }
}

impl From<&Network> for v1::Network {
    fn from(network: &Network) -> Self {
        Self {
            id: network.id.to_string(),
            meta: Some((&network.meta).into()),
            spec: Some((*network.spec).clone()),
            stack_id: text_of(&network.stack),
            subnet: text_of(&network.subnet),
            gateway: text_of(&network.gateway),
            subnet6: text_of(&network.subnet6),
            leases: Vec::from_iter(network.leases.iter().map(|(ipv4, ipv6)| v1::AddressPair {
                address: ipv4.to_string(),
                address6: ipv6.to_string(),
            })),
        }
    }
}

impl TryFrom<v1::Network> for Network {
    type Error = ConvertError;

    fn try_from(network: v1::Network) -> Result<Self, ConvertError> {
        Ok(Self {
            id: network.id.parse()?,
            meta: network.meta.into(),
            spec: Arc::new(network.spec.unwrap_or_default()),
            stack: stack_id(&network.stack_id)?,
            subnet: optional(&network.subnet, address)?,
            gateway: optional(&network.gateway, address)?,
            subnet6: optional(&network.subnet6, address)?,
            leases: network
                .leases
                .iter()
                .map(|lease| Ok((address(&lease.address)?, address(&lease.address6)?)))
                .collect::<Result<_, ConvertError>>()?,
        })
    }
}

impl From<&Stack> for v1::Stack {
    fn from(stack: &Stack) -> Self {
        Self { markers: stack.markers.clone(), ..stack.wire_without_markers() }
    }
}

impl Stack {
    /// Converts the stack for the API, which returns its markers only with its history.
    #[must_use]
    pub fn wire_without_markers(&self) -> v1::Stack {
        v1::Stack {
            id: self.id.to_string(),
            meta: Some((&self.meta).into()),
            spec: Some((*self.spec).clone()),
            revision: self.revision,
            removing: self.removing,
            reserved: (self.reserved != v1::StackReservations::default())
                .then(|| self.reserved.clone()),
            rollout: self.rollout.clone(),
            cutover: self.cutover.clone(),
            maintenance: self.maintenance.clone(),
            markers: Vec::new(),
        }
    }
}

impl TryFrom<v1::Stack> for Stack {
    type Error = ConvertError;

    fn try_from(stack: v1::Stack) -> Result<Self, ConvertError> {
        Ok(Self {
            id: stack.id.parse()?,
            meta: stack.meta.into(),
            spec: Arc::new(stack.spec.unwrap_or_default()),
            revision: stack.revision,
            removing: stack.removing,
            reserved: stack.reserved.unwrap_or_default(),
            rollout: stack.rollout,
            cutover: stack.cutover,
            maintenance: stack.maintenance,
            markers: stack.markers,
        })
    }
}

impl From<&Cluster> for v1::Cluster {
    fn from(cluster: &Cluster) -> Self {
        Self { meta: Some((&cluster.meta).into()), state: Some(cluster.state.clone()) }
    }
}

impl TryFrom<v1::Cluster> for Cluster {
    type Error = ConvertError;

    fn try_from(cluster: v1::Cluster) -> Result<Self, ConvertError> {
        let state = cluster.state.unwrap_or_default();
        // Every log, snapshot and backup passes this check before it can lose an unknown field.
        if state.protocol > PROTOCOL_VERSION {
            return Err(ConvertError::NewerProtocol(state.protocol));
        }
        Ok(Self { meta: cluster.meta.into(), state })
    }
}

impl From<&Payload> for v1::Payload {
    fn from(payload: &Payload) -> Self {
        Self {
            id: payload.id.to_string(),
            meta: Some((&payload.meta).into()),
            spec: Some((*payload.spec).clone()),
            number: payload.number,
            data: payload.data.to_vec(),
            stack_id: text_of(&payload.stack),
        }
    }
}

impl TryFrom<v1::Payload> for Payload {
    type Error = ConvertError;

    fn try_from(payload: v1::Payload) -> Result<Self, ConvertError> {
        Ok(Self {
            id: payload.id.parse()?,
            meta: payload.meta.into(),
            spec: Arc::new(payload.spec.unwrap_or_default()),
            number: payload.number,
            data: payload.data.into(),
            stack: stack_id(&payload.stack_id)?,
        })
    }
}

impl From<&Container> for v1::Container {
    fn from(container: &Container) -> Self {
        Self {
            id: container.id.to_string(),
            meta: Some((&container.meta).into()),
            node_id: container.node.to_string(),
            names: container.names.clone(),
            networks: container.networks.iter().map(Into::into).collect(),
            running: container.running,
        }
    }
}

impl TryFrom<v1::Container> for Container {
    type Error = ConvertError;

    fn try_from(container: v1::Container) -> Result<Self, ConvertError> {
        let networks = container.networks.into_iter().map(TryInto::try_into);
        Ok(Self {
            id: container.id.parse()?,
            meta: container.meta.into(),
            node: container.node_id.parse()?,
            names: container.names,
            networks: networks.collect::<Result<_, ConvertError>>()?,
            running: container.running,
        })
    }
}

impl From<&Change> for v1::Change {
    fn from(change: &Change) -> Self {
        use v1::change::Change as Wire;
        let (expected_version, change) = match change {
            Change::Put { expected, object } => (*expected, Wire::Put(object.into())),
            Change::Delete { expected, key } => (*expected, Wire::Delete((*key).into())),
            Change::Expect { version, key } => (*version, Wire::Expect((*key).into())),
            Change::Report { task, status } => {
                let report =
                    v1::TaskReport { task_id: task.to_string(), status: Some(status.clone()) };
                (0, Wire::Report(report))
            }
            Change::Observe { node, seen } => {
                use v1::node_report::Seen as Wired;
                let seen = match seen {
                    Observation::Description(description) => {
                        Wired::Description((**description).clone())
                    }
                    Observation::Status(status) => Wired::Status((**status).clone()),
                    Observation::Volumes(copies) => {
                        Wired::Volumes(v1::NamedVolumes { copies: copies.clone() })
                    }
                };
                (0, Wire::Node(v1::NodeReport { node_id: node.to_string(), seen: Some(seen) }))
            }
            Change::RecordEvent(entry) => (0, Wire::Event((**entry).clone())),
        };
        Self { expected_version, change: Some(change) }
    }
}

impl TryFrom<v1::Change> for Change {
    type Error = ConvertError;

    fn try_from(change: v1::Change) -> Result<Self, ConvertError> {
        use v1::change::Change as Wire;
        let expected = change.expected_version;
        Ok(match change.change.ok_or(ConvertError::Unknown { what: "change" })? {
            Wire::Put(object) => Self::Put { expected, object: object.try_into()? },
            Wire::Delete(key) => Self::Delete { expected, key: key.try_into()? },
            Wire::Expect(key) => Self::Expect { version: expected, key: key.try_into()? },
            Wire::Report(report) => Self::Report {
                task: report.task_id.parse()?,
                status: report.status.unwrap_or_default(),
            },
            Wire::Event(entry) => Self::RecordEvent(Box::new(entry)),
            Wire::Node(report) => {
                use v1::node_report::Seen as Wired;
                let seen = match report.seen.ok_or(ConvertError::Unknown { what: "report" })? {
                    Wired::Description(description) => {
                        Observation::Description(Box::new(description))
                    }
                    Wired::Status(status) => Observation::Status(Box::new(status)),
                    Wired::Volumes(volumes) => Observation::Volumes(volumes.copies),
                };
                Self::Observe { node: report.node_id.parse()?, seen }
            }
        })
    }
}
