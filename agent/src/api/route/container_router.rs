//! Resolves container names across the cluster and forwards each request to the container's node.
//! Local standalone containers take precedence over tasks, and those of other nodes come last.
//!
//! Every container request names its target in field 1 of its first message. Only that field is
//! decoded.

use std::time::Duration;

use http::header::CONTENT_LENGTH;
use http::{Request, Response};
use prost::Message;
use shoal_core::rules::lookup::{self, LookupError};
use shoal_core::standalone_container::payloads_to_send;
use shoal_core::store::{Store, Task};
use shoal_engine::{StandaloneContainers, StandaloneError};
use shoal_manager::ca::Credentials;
use shoal_proto::v1::run_container_request::Part as RunPart;
use shoal_proto::v1::{
    ContainerConfig, CreateContainerRequest, ErrorReason, Health, RemoveContainerRequest,
    RunContainerRequest, RunHeader, TaskState,
};
use shoal_proto::{NodeId, PROTOCOL_VERSION, StatusExt};
use shoal_rpc::auth::Principal;
use shoal_rpc::client::EXACT_CONTAINER_KEY;
use shoal_rpc::dial::{describe_unreachable, node_endpoint};
use shoal_rpc::framing::{prepend_message, split_first_message};
use shoal_rpc::limit::decode::checked_response;
use shoal_rpc::method::TargetField;
use shoal_rpc::newer_client::PROTOCOL_KEY;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::{Service, ServiceExt};

use super::fan_out::FanOut;
use crate::cluster::managers::Managers;
use crate::cluster::role::{Role, RoleHandle, RunningManager};

/// Request header that restricts the lookup to local containers. Used when copying a container's
/// mounts, because paths reported by another node would be applied to this host.
const LOCAL_ONLY_HEADER: &str = "shoal-only-here";
/// Maximum size in bytes of a request's first message, which is buffered. The rest is streamed.
pub(super) const MAX_FIRST_MESSAGE_LEN: usize = 4 << 20;
/// How long to wait for the replacement of a restarted task.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);

/// Routes container requests to the right node. Clones share state.
#[derive(Clone)]
pub(crate) struct ContainerRouter {
    local: Routes,
    pub(super) standalone: StandaloneContainers,
    pub(super) role: RoleHandle,
    pub(super) managers: Managers,
    credentials: watch::Receiver<Option<Credentials>>,
}

/// Partial view of a request: its first field.
#[derive(Clone, PartialEq, Message)]
struct ContainerName {
    #[prost(string, optional, tag = "1")]
    name: Option<String>,
}

/// Partial view of the first message of a streaming request.
#[derive(Clone, PartialEq, Message)]
struct StreamStart {
    #[prost(message, optional, tag = "1")]
    header: Option<ContainerName>,
}

/// Returns the container name in the target field of `message`.
fn target_name(field: TargetField, message: &[u8]) -> Result<Option<String>, prost::DecodeError> {
    Ok(match field {
        TargetField::Single => ContainerName::decode(message)?.name,
        TargetField::Header => StreamStart::decode(message)?.header.unwrap_or_default().name,
    })
}

/// Returns the message with its container name replaced by `id`. For singular fields, appending
/// is enough (protobuf, "Last One Wins").
fn with_target(
    field: TargetField,
    message: &[u8],
    id: String,
) -> Result<Vec<u8>, prost::DecodeError> {
    let more = match field {
        TargetField::Single => ContainerName { name: Some(id) }.encode_to_vec(),
        TargetField::Header => {
            StreamStart { header: Some(ContainerName { name: Some(id) }) }.encode_to_vec()
        }
    };
    Ok([message, &more].concat())
}

/// A task that a container name resolved to.
pub(super) struct ResolvedTask {
    pub(super) task: Task,
    pub(super) node_id: NodeId,
    /// Name of the task's node.
    pub(super) node: String,
    /// Address of the task's node, or `None` if the task is local.
    address: Option<String>,
}

impl ContainerRouter {
    pub(crate) fn new(
        local: Routes,
        standalone: StandaloneContainers,
        role: RoleHandle,
        managers: Managers,
        credentials: watch::Receiver<Option<Credentials>>,
    ) -> Self {
        Self { local, standalone, role, managers, credentials }
    }

    pub(super) async fn serve_local(&self, request: Request<Body>) -> Response<Body> {
        match self.local.clone().oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }

    /// Routes a call of `method` to the node that runs the container named in `field`.
    pub(super) async fn serve(
        self,
        fan_out: &FanOut,
        method: &str,
        field: TargetField,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let (mut head, body) = request.into_parts();
        let (message, rest) = split_first_message(body, MAX_FIRST_MESSAGE_LEN).await?;
        let name = target_name(field, &message);
        let invalid = |error: prost::DecodeError| Status::invalid_argument(error.to_string());
        let name = name.map_err(invalid)?;

        let role = self.role.current().await;
        let is_exact = head.headers.contains_key(EXACT_CONTAINER_KEY);
        let is_local_only = head.headers.contains_key(LOCAL_ONLY_HEADER);
        let found = self.resolve_task(&role, method, &name, is_exact)?;
        if let Some(ResolvedTask { task, node, address: Some(_), .. }) = &found
            && is_local_only
        {
            return Err(Status::failed_precondition(format!(
                "{}.{} is on node {node}, so its mounts are not available here; \"ctl run --like \
                 {0}\" runs there",
                task.service_name, task.slot
            )));
        }

        // Address a task by its ID, because its node cannot resolve the cluster's names.
        let message = match &found {
            Some(found) => {
                with_target(field, &message, found.task.id.to_string()).map_err(invalid)?
            }
            None => message,
        };
        head.headers.remove(CONTENT_LENGTH);

        // The name is not a task's, so it may be that of a standalone container on another node.
        if let (Role::Manager(manager), Some(name), None) = (&role, &name, &found)
            && !is_exact
            && !is_local_only
        {
            // Scripts run `rm -f NAME` to free the name on this node, whether or not it is taken.
            let needs_node = method == "RemoveContainer"
                && RemoveContainerRequest::decode(&message[..]).map_err(invalid)?.force;
            let remote = fan_out.find_container(&head, &manager.store(), name, needs_node).await?;
            if let Some((node, id)) = remote {
                let message = with_target(field, &message, id).map_err(invalid)?;
                let request = Request::from_parts(head, prepend_message(&message, rest));
                return self.forward_to_node(&node, request).await;
            }
        }

        let request = Request::from_parts(head, prepend_message(&message, rest));
        let response = match found.as_ref().and_then(|found| Some((found, found.address.clone()?)))
        {
            Some((found, address)) => self.forward_to_task(found, &address, request).await?,
            None => self.serve_local(request).await,
        };

        // A status in the response headers indicates an error.
        let has_succeeded = !response.headers().contains_key("grpc-status");
        if let (Role::Manager(manager), Some(found)) = (role, found)
            && method == "RestartContainer"
            && has_succeeded
        {
            wait_for_replacement(&manager, &found.task).await;
        }
        Ok(response)
    }

    /// Returns the task that `name` refers to, or `None` if it is not known as a task. With
    /// `is_exact`, the name must be that of a local container.
    fn resolve_task(
        &self,
        role: &Role,
        method: &str,
        name: &Option<String>,
        is_exact: bool,
    ) -> Result<Option<ResolvedTask>, Status> {
        if is_exact {
            let name = name.as_deref().unwrap_or_default();
            self.standalone.reject_service_name(name)?;
            return Ok(None);
        }

        let found = match role {
            Role::Manager(manager) => match name {
                Some(name) => self.find(&manager.store(), name)?,
                None => None,
            },
            Role::Worker if method != "WaitContainer" => {
                self.check_local(name.as_slice())?;
                None
            }
            // A wait request may name a container that was already removed.
            Role::Worker | Role::Locked | Role::Unknown => None,
        };
        Ok(found)
    }

    /// Checks that all containers are local, because a worker cannot look up others.
    pub(super) fn check_local(&self, names: &[String]) -> Result<(), Status> {
        for name in names {
            if let Err(StandaloneError::Missing(name)) = self.standalone.target(name) {
                let managers = self.managers.addresses().join(", ");
                return Err(Status::not_found(format!(
                    "no such container on this node: {name}; for containers on other nodes, run \
                     this command on a manager ({managers})"
                ))
                .with_object(ErrorReason::NotFound, "container", &name));
            }
        }
        Ok(())
    }

    /// Resolves `name` to a task. Returns `None` if it names a local standalone container, or
    /// nothing. The order of precedence is an exact standalone match, a task name, any other
    /// standalone match, and a prefix of a task ID.
    pub(super) fn find(&self, store: &Store, name: &str) -> Result<Option<ResolvedTask>, Status> {
        let name = name.trim_start_matches('/');
        if self.standalone.find_exact(name).is_some() {
            return Ok(None);
        }

        let task = match lookup::container(store, name) {
            Ok(task) => task,
            Err(error @ LookupError::Missing { .. }) if lookup::is_service_name(store, name) => {
                return Err(Status::not_found(error.to_string()).with_object(
                    ErrorReason::NotFound,
                    "container",
                    name,
                ));
            }
            Err(LookupError::Missing { .. }) if self.standalone.find(name).is_ok() => {
                return Ok(None);
            }
            // Try the name as an ID prefix.
            Err(LookupError::Missing { .. }) => match lookup::task(store, name) {
                Ok(task) => task,
                Err(_) => return Ok(None),
            },
            Err(error) => return Err(Status::invalid_argument(error.to_string())),
        };

        let Some(node) = task.node.and_then(|id| store.node(id)) else {
            let reason = [&task.status.error, &task.status.message];
            let reason = reason.into_iter().find(|words| !words.is_empty()).cloned();
            return Err(Status::failed_precondition(format!(
                "{}.{} has no container yet: {}",
                task.service_name,
                task.slot,
                reason.unwrap_or_default()
            )));
        };
        Ok(Some(ResolvedTask {
            address: (node.id != self.standalone.node().id).then(|| node.status.address.clone()),
            node: node.spec.name.clone(),
            node_id: node.id,
            task: (**task).clone(),
        }))
    }

    async fn forward_to_task(
        &self,
        found: &ResolvedTask,
        address: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let ResolvedTask { node, task, .. } = found;
        let unreachable = |error: tonic::transport::Error| {
            Status::unavailable(format!(
                "{}.{} is on node {node}, which {}",
                task.service_name,
                task.slot,
                describe_unreachable(address, &error)
            ))
        };
        self.forward(address, found.node_id, request, unreachable).await
    }

    /// Returns whether `id` is this node's ID.
    pub(crate) fn is_local(&self, id: &str) -> bool {
        id.parse::<NodeId>() == Ok(self.standalone.node().id)
    }

    /// Adds the secrets and configs that `node` lacks to a request for that node. `method` is
    /// `CreateContainer` or `RunContainer`.
    pub(super) async fn add_payloads(
        &self,
        node: &str,
        method: &str,
        request: Request<Body>,
    ) -> Result<Request<Body>, Status> {
        let Some(store) = self.role.running().map(|manager| manager.store()) else {
            return Ok(request);
        };
        let Ok(node) = lookup::node(&store, node).map(|node| node.id) else { return Ok(request) };

        let (mut head, body) = request.into_parts();
        let (message, rest) = split_first_message(body, MAX_FIRST_MESSAGE_LEN).await?;
        let invalid = |error: prost::DecodeError| Status::invalid_argument(error.to_string());
        let payloads_for = |config: Option<ContainerConfig>| {
            let ids = payloads_to_send(&store, node, &config.unwrap_or_default());
            ids.iter().filter_map(|id| self.role.payload(id)).collect()
        };

        // Appending a message extends its lists.
        let more = if method == "CreateContainer" {
            let config = CreateContainerRequest::decode(&message[..]).map_err(invalid)?.config;
            let payloads = payloads_for(config);
            CreateContainerRequest { payloads, ..Default::default() }.encode_to_vec()
        } else if let Some(RunPart::Header(header)) =
            RunContainerRequest::decode(&message[..]).map_err(invalid)?.part
        {
            let more = RunHeader { payloads: payloads_for(header.config), ..Default::default() };
            RunContainerRequest { part: Some(RunPart::Header(more)) }.encode_to_vec()
        } else {
            // The handler refuses any other first message.
            Vec::new()
        };
        head.headers.remove(CONTENT_LENGTH);
        Ok(Request::from_parts(head, prepend_message(&[message, more].concat(), rest)))
    }

    /// Forwards a request to the node with the given name or ID.
    pub(crate) async fn forward_to_node(
        &self,
        id: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let Role::Manager(manager) = self.role.current().await else {
            let managers = self.managers.addresses().join(", ");
            return Err(Status::failed_precondition(format!(
                "only managers can access other nodes: run this command on a manager ({managers})"
            ))
            .with_reason(ErrorReason::NotManager));
        };
        let node = lookup::node(&manager.store(), id).ok().cloned();
        let node = node.ok_or_else(|| {
            Status::not_found(format!("no such node: {id}")).with_object(
                ErrorReason::NotFound,
                "node",
                id,
            )
        })?;
        if node.id == self.standalone.node().id {
            return Ok(self.serve_local(request).await);
        }

        let name = &node.spec.name;
        let address = &node.status.address;
        let unreachable = |error: tonic::transport::Error| {
            let cause = describe_unreachable(address, &error);
            Status::unavailable(format!("node {name} {cause}"))
        };
        self.forward(address, node.id, request, unreachable).await
    }

    async fn forward(
        &self,
        address: &str,
        node: NodeId,
        request: Request<Body>,
        unreachable: impl Fn(tonic::transport::Error) -> Status,
    ) -> Result<Response<Body>, Status> {
        let Some(credentials) = self.credentials.borrow().clone() else {
            return Err(Status::unavailable("this node has no certificate yet"));
        };
        if let Some(store) = self.role.running().map(|manager| manager.store())
            && store.is_isolated_from(node)
        {
            return Err(Status::unavailable(
                "the node belongs to the original cluster, which this restored copy does not contact",
            ));
        }

        let endpoint = node_endpoint(address, node, credentials.current().client_config());
        let mut channel = endpoint.map_err(&unreachable)?.connect().await.map_err(&unreachable)?;

        let (mut head, body) = request.into_parts();
        Principal::forward(&mut head);
        // An older node must refuse the options that it lacks, also if the client names no version.
        head.headers.entry(PROTOCOL_KEY).or_insert(PROTOCOL_VERSION.into());
        // Keep only the path. The channel supplies the scheme and authority.
        let path = head.uri.path().to_owned();
        head.uri = path.parse().map_err(|_| Status::invalid_argument("the request has no path"))?;
        let channel = ServiceExt::<Request<Body>>::ready(&mut channel).await;
        let response = channel.map_err(&unreachable)?.call(Request::from_parts(head, body)).await;
        Ok(response.map_err(&unreachable)?.map(|body| checked_response(&path, Body::new(body))))
    }
}

/// Waits until the restarted container, or the task that replaces it, is running or has terminated.
async fn wait_for_replacement(manager: &RunningManager, before: &Task) {
    let is_replacement = |task: &Task| {
        if task.id == before.id {
            let has_new_process = task.status.pid != 0 && task.status.pid != before.status.pid;
            return has_new_process && task.status.health() != Health::Starting;
        }
        task.slot == before.slot
            && task.meta.created_version > before.meta.created_version
            && task.state() >= TaskState::Running
            && task.desired <= TaskState::Running
    };
    let is_back =
        |store: &Store| store.service_tasks(before.service).any(|task| is_replacement(task));
    // On timeout, the task's status shows what it is waiting for.
    let _ = tokio::time::timeout(RESTART_TIMEOUT, manager.wait_until(is_back)).await;
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::attach_request::Part;
    use shoal_proto::v1::{AttachHeader, AttachRequest, KillContainerRequest};

    use super::*;

    #[test]
    fn replaces_names_and_preserves_other_fields() {
        let kill =
            KillContainerRequest { container: "web".to_owned(), signal: "HUP".to_owned(), exec: 7 };
        let message = kill.encode_to_vec();
        assert_eq!(target_name(TargetField::Single, &message).unwrap().unwrap(), "web");
        let id = || "id".to_owned();
        let rewritten = with_target(TargetField::Single, &message, id()).unwrap();
        let rewritten = KillContainerRequest::decode(&*rewritten).unwrap();
        assert_eq!(rewritten, KillContainerRequest { container: "id".to_owned(), ..kill });

        let header =
            AttachHeader { container: "web".to_owned(), stdin: true, ..Default::default() };
        let message = AttachRequest { part: Some(Part::Header(header.clone())) }.encode_to_vec();
        assert_eq!(target_name(TargetField::Header, &message).unwrap().unwrap(), "web");
        let rewritten = with_target(TargetField::Header, &message, id()).unwrap();
        let rewritten = AttachRequest::decode(&*rewritten).unwrap();
        let header = AttachHeader { container: "id".to_owned(), ..header };
        assert_eq!(rewritten.part, Some(Part::Header(header)));
    }
}
