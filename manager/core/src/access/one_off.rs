//! Turns a deployer's request for a one-off command into a container.
//!
//! The deployer chooses only what it could choose for an exec. The rest of the container comes from
//! the service's spec, which must pass the checks of an exec, and the cluster chooses the node.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use prost::Message as _;
use prost_reflect::{DynamicMessage, Value};
use shoal_proto::NodeId;
use shoal_proto::api::descriptor;
use shoal_proto::spec::one_off::{ServiceTemplate, TargetNode};
use shoal_proto::v1::run_container_request::Part;
use shoal_proto::v1::{
    ContainerConfig, ContainerSpec, NodeRole, RunContainerRequest, RunHeader, VolumeState,
};

use super::{Denied, Policy, RequestError, service_image_limits};
use crate::rules::lookup;
use crate::rules::placement::PlacementRules;
use crate::store::{Node, Service, Store, Task};

impl Policy<'_> {
    /// Checks the first message of a call of `RunContainer`, and replaces it with the request for the
    /// node. Returns that node.
    ///
    /// # Errors
    /// Fails if the user could not exec in a task with the service's spec, has chosen another setting
    /// than an exec has, or no node suits the service.
    pub fn authorize_one_off(&self, message: &mut Vec<u8>) -> Result<NodeId, RequestError> {
        let requested = match RunContainerRequest::decode(&message[..])?.part {
            Some(Part::Header(header)) => header.config.unwrap_or_default(),
            _ => ContainerConfig::default(),
        };
        let service = lookup::service(self.store, &requested.service_name)?;
        self.list_needs(|policy| policy.check_model(service))?;
        let mut config = chosen_part(requested)?;

        let name = service.spec.name.clone();
        let node =
            choose_node(self.store, service).ok_or(RequestError::NoNode { service: name })?;
        self.check_node(node, "a one-off command", "wait until the service has moved")?;
        apply_service(self.store, service, node, &mut config)?;

        let header = RunHeader {
            config: Some(config),
            image_limits: service_image_limits(self.store, service),
            image_origin: service.spec.task().image_origin,
            payloads: Vec::new(),
        };
        *message = RunContainerRequest { part: Some(Part::Header(header)) }.encode_to_vec();
        Ok(node.id)
    }

    /// Checks that the user may run commands in a container with the spec of `service`.
    fn check_model(&self, service: &Service) -> Result<(), Denied> {
        self.require_service(service)?;
        self.require_source_access_by_id(service.stack)?;

        let (name, task) = (&service.spec.name, service.spec.task());
        let checked = self.check_task(service, task);
        checked.map_err(|denied| denied.within("running a command like", name))?;

        // Only the other service's container knows these mounts.
        if !task.volumes_from.is_empty() {
            let subject = format!("running a command like {name}, which has volumes_from,");
            return Err(Denied::Admin { subject });
        }
        Ok(())
    }
}

/// Returns the settings of `requested` that a deployer may choose. Fails if it has any other.
fn chosen_part(mut requested: ContainerConfig) -> Result<ContainerConfig, RequestError> {
    use std::mem::take;

    let spec = requested.spec.get_or_insert_default();
    let chosen = ContainerConfig {
        spec: Some(ContainerSpec {
            command: take(&mut spec.command),
            set_command: take(&mut spec.set_command),
            args: take(&mut spec.args),
            set_args: take(&mut spec.set_args),
            env: take(&mut spec.env),
            working_dir: take(&mut spec.working_dir),
            user: take(&mut spec.user),
            tty: take(&mut spec.tty),
            open_stdin: take(&mut spec.open_stdin),
            stdin_once: take(&mut spec.stdin_once),
            ..ContainerSpec::default()
        }),
        service_name: take(&mut requested.service_name),
        auto_remove: take(&mut requested.auto_remove),
        console_columns: take(&mut requested.console_columns),
        console_rows: take(&mut requested.console_rows),
        unattached_stdout: take(&mut requested.unattached_stdout),
        unattached_stderr: take(&mut requested.unattached_stderr),
        ..ContainerConfig::default()
    };

    let rest = requested.encode_to_vec();
    let rest = DynamicMessage::decode(descriptor::of::<ContainerConfig>(), &*rest)?;
    let subject = match first_setting(&rest) {
        Some(field) => format!("a one-off command with the setting {field}"),
        None if !chosen.auto_remove => "a one-off command without --rm".to_owned(),
        None => return Ok(chosen),
    };
    Err(Denied::Admin { subject }.into())
}

/// Returns the name of the first field of `message` that has a value. An empty message has none.
fn first_setting(message: &DynamicMessage) -> Option<String> {
    message.fields().find_map(|(field, value)| match value {
        Value::Message(inner) => first_setting(inner),
        _ => Some(field.name().to_owned()),
    })
}

/// Returns the placed tasks of the named service, starting with the live task in the lowest slot.
fn ranked_tasks<'a>(store: &'a Store, name: &str) -> Vec<&'a Task> {
    let service = store.service_by_name(name);
    let tasks = service.into_iter().flat_map(|service| store.service_tasks(service.id));
    let mut tasks = Vec::from_iter(tasks.map(|task| &**task).filter(|task| task.node.is_some()));
    tasks.sort_by_key(|task| (!task.is_live(), task.slot, Reverse(task.meta.created_version)));
    tasks
}

/// Returns the names of `service` and of the services whose namespaces it joins.
fn with_companions(service: &Service) -> impl Iterator<Item = &str> {
    [service.spec.name.as_str()].into_iter().chain(service.spec.task().colocated_services())
}

/// Returns the node with the data of `service`, or else that of a task, or else a manager. Other nodes
/// would not get the service's secrets and networks.
fn choose_node<'a>(store: &'a Store, service: &Service) -> Option<&'a Node> {
    let rules = PlacementRules::for_service(service);
    let is_suitable = |node: &&Node| node.is_connected() && rules.violation(node).is_none();
    let find = |id: Option<NodeId>| store.node(id?).map(|node| &**node);

    // On any other node, the command would get a stale or an empty volume.
    let data = store.service_volumes(&service.spec.name).filter(|volume| {
        let is_on_one_node = !volume.per_node && !volume.storage.shared && volume.node.is_some();
        is_on_one_node && volume.state != VolumeState::Removed
    });
    if let Some(volume) = data.min_by_key(|volume| volume.slot) {
        return find(volume.node).filter(is_suitable);
    }

    let tasks = with_companions(service).flat_map(|name| ranked_tasks(store, name));
    let nodes = store.nodes().map(|node| &**node);
    let managers = nodes.filter(|node| node.spec.role() == NodeRole::Manager);
    tasks.filter_map(|task| find(task.node)).chain(managers).find(is_suitable)
}

/// Completes `config` with the settings that the first task of `service` would have on `node`.
fn apply_service(
    store: &Store,
    service: &Service,
    node: &Node,
    config: &mut ContainerConfig,
) -> Result<(), RequestError> {
    let slots = with_companions(service).filter_map(|name| {
        let task = ranked_tasks(store, name).into_iter().find(|task| task.node == Some(node.id))?;
        Some((name.to_owned(), task.slot.0))
    });
    let target = TargetNode { node: node.into(), slots: slots.collect() };

    let networks = service.spec.task().networks.iter().filter_map(|attached| {
        let network = store.network(attached.network_id.parse().ok()?)?;
        Some((attached.network_id.clone(), (*network.spec).clone()))
    });
    let networks = BTreeMap::from_iter(networks);
    ServiceTemplate::new(&service.into(), &target, &networks)?.apply(config)?;

    // Unlike a task, a standalone container without networks would join the node's bridge.
    let mode = &mut config.spec.get_or_insert_default().network_mode;
    if networks.is_empty() && matches!(mode.as_str(), "" | "private") {
        *mode = "none".to_owned();
    }
    Ok(())
}
