//! One reading of the counters of the host and its running containers.

use std::sync::Arc;
use std::time::Instant;

use shoal_proto::Timestamp;
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1::{ContainerRecord, ContainerSpec, ContainerStatus, Task, TaskState};
use shoal_runtime::Usage;

use super::procfs::{HostSample, Interface, process_interfaces};
use super::volume_sizes::VolumeSize;
use crate::container::oom;
use crate::node::Node;
use crate::standalone::StandaloneContainers;
use crate::task;

/// Maximum number of interfaces per container. With `NET_ADMIN`, a container can create any number.
const MAX_INTERFACES: usize = 64;

/// The node's counters at one instant.
#[derive(Debug)]
pub struct Sample {
    pub(super) taken_at: Instant,
    /// The host's counters.
    pub host: HostSample,
    /// The running containers.
    pub containers: Vec<ContainerSample>,
    /// The most recently measured volume sizes.
    pub volumes: Arc<Vec<VolumeSize>>,
}

/// The counters of a running container. A standalone container has no stack, service or slot.
#[derive(Debug, Default)]
pub struct ContainerSample {
    /// The container or task ID.
    pub id: String,
    /// The container name.
    pub name: String,
    /// The image name, without a digest.
    pub image: String,
    /// The stack name.
    pub stack: String,
    /// The full service name.
    pub service: String,
    /// The service ID.
    pub service_id: String,
    /// The slot number.
    pub slot: String,
    /// The start time of the current run.
    pub started_at: Timestamp,
    /// The counters of the container's cgroup.
    pub cgroup: Usage,
    /// Empty if the container shares a network namespace, whose traffic is counted for its owner.
    pub interfaces: Vec<Interface>,
}

impl Sample {
    /// Reads all counters. Blocks on file I/O.
    pub(super) fn read(standalone: &StandaloneContainers, volumes: Arc<Vec<VolumeSize>>) -> Self {
        let node = standalone.node();
        let assignments = node.statuses.assignments();
        let tasks = assignments.tasks().filter_map(|task| read_task(node, task));
        let others = standalone.all().into_iter();
        let others = others.filter_map(|container| read_standalone(node, &container.record()));
        let containers: Vec<_> = tasks.chain(others).collect();

        let kills = containers.iter().map(|sample| (sample.id.as_str(), sample.cgroup.oom_kills));
        oom::record_sample(node, kills);
        Self {
            taken_at: Instant::now(),
            host: HostSample::read(&node.data_dir),
            containers,
            volumes,
        }
    }
}

fn read_task(node: &Node, task: &Task) -> Option<ContainerSample> {
    let status = node.statuses.status(&task.id)?;
    let spec = task.spec.as_ref()?.container.as_ref()?;
    let is_running = matches!(status.state(), TaskState::Starting | TaskState::Running);
    (is_running && status.pid != 0).then(|| ContainerSample {
        name: task::name(task),
        stack: spec.labels.get(STACK_LABEL).cloned().unwrap_or_default(),
        service: task.service_name.clone(),
        service_id: task.service_id.clone(),
        slot: task.slot.to_string(),
        started_at: status.since.unwrap_or_default(),
        ..read_container(node, &task.id, spec, status.pid)
    })
}

fn read_standalone(node: &Node, record: &ContainerRecord) -> Option<ContainerSample> {
    let (state, config) = (record.state.as_ref()?, record.config.as_ref()?);
    let spec = config.spec.as_ref()?;
    let is_running = matches!(state.status(), ContainerStatus::Running | ContainerStatus::Paused);
    is_running.then(|| ContainerSample {
        name: config.name.clone(),
        started_at: state.started_at.unwrap_or_default(),
        ..read_container(node, &record.id, spec, state.pid)
    })
}

fn read_container(node: &Node, id: &str, spec: &ContainerSpec, pid: u32) -> ContainerSample {
    let mut interfaces =
        if spec.network_mode.is_empty() { process_interfaces(pid) } else { Vec::new() };
    interfaces.truncate(MAX_INTERFACES);
    ContainerSample {
        id: id.to_owned(),
        image: spec.image.split('@').next().unwrap_or_default().to_owned(),
        cgroup: node.runtime.usage(id),
        interfaces,
        ..ContainerSample::default()
    }
}
