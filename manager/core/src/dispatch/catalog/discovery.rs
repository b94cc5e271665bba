//! Builds the catalog entries from which nodes derive DNS records and load balancers.

use std::convert::Infallible;

use shoal_proto::ProtoDuration;
use shoal_proto::spec::http_check;
use shoal_proto::spec::template::{self, TemplateContext};
use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::{
    Endpoint, EndpointState, ManualState, ProxyCertificate, PublishMode, RunState, Semantics,
    ServiceFrontend, TaskState,
};

use crate::ingress::backends::{self, SharedNamespace};
use crate::ingress::{former_routes, forward_auth, maintenance};
use crate::rules::deployed_revisions;
use crate::store::{Object, Service, Store, Task};

/// Describes a service's names, addresses, ports and routes.
pub(crate) fn frontend(store: &Store, service: &Service) -> ServiceFrontend {
    let mut routes = forward_auth::proxy_routes(store, service);
    // No task is about to start, so requests must not wait for one.
    if service.run.state() == RunState::Stopped {
        for route in &mut routes {
            route.hold_timeout = Some(ProtoDuration::default());
        }
    }

    let former_routes = former_routes::of_service(store, service);
    let mut password_files = backends::files(store, service, &routes);
    for former in &former_routes {
        password_files.extend(backends::files(store, service, &former.routes));
    }

    let maintenance = maintenance::of_service(store, service);
    // The allocated ports lag behind the spec, but host-mode ports must match the spec version.
    let ingress = service.ports.iter().filter(|port| port.mode() == PublishMode::Ingress);
    let host = service.spec.ports.iter().filter(|port| port.mode() == PublishMode::Host);
    let ports = if service.removing {
        ingress.cloned().collect()
    } else {
        ingress.chain(host).cloned().collect()
    };

    // Visitors request the root path too, so its answers always count.
    let health_path =
        http_check::checked_path(service.spec.task().container().healthcheck.as_ref())
            .filter(|path| !routes.is_empty() && path != "/");

    // Only the request log needs the revisions.
    let revisions = (!service.spec.routes.is_empty())
        .then(|| deployed_revisions::by_spec_version(store, service));

    ServiceFrontend {
        revisions: revisions.unwrap_or_default(),
        health_path: health_path.unwrap_or_default(),
        password_files,
        routes,
        former_routes,
        service_id: service.id.to_string(),
        name: service.spec.name.clone(),
        short_name: service.short_name.to_string(),
        hostname: Some(&service.spec.task().container().hostname)
            .filter(|hostname| !template::has_placeholders(hostname))
            .cloned()
            .unwrap_or_default(),
        vips: service.vips.iter().map(Into::into).collect(),
        ports,
        spec_version: service.spec_version,
        networks: service.spec.task.as_ref().map(|spec| spec.networks.clone()).unwrap_or_default(),
        endpoint_mode: service.spec.endpoint_mode().into(),
        closed: crate::rules::cutover::of(store, service).is_some(),
        maintenance,
        sticky: service.spec.sticky,
        cloud_metadata: crate::rules::cloud_metadata::is_allowed_for(service),
        single_container: service.is_single_container(),
        publishes_unready: service
            .spec
            .task
            .as_ref()
            .is_some_and(|spec| spec.semantics() == Semantics::Compose),
    }
}

/// Returns the part of the cluster object or of a certificate that the ingress proxies need.
pub(crate) fn http_ingress(object: &Object) -> Option<Change> {
    match object {
        Object::Cluster(cluster) => {
            crate::ingress::floating_address::node_settings(cluster.state.ingress.as_ref()?)
                .map(Change::IngressSettings)
        }
        Object::Certificate(certificate) if !certificate.unused => {
            let is_for_dashboard = crate::ingress::certificates::is_for_dashboard(certificate);
            Some(Change::Certificate(ProxyCertificate {
                id: certificate.id.to_string(),
                host: certificate.status.host.clone(),
                pem: if is_for_dashboard { None } else { certificate.pem.clone() },
                challenges: certificate.challenges.clone(),
            }))
        }
        _ => None,
    }
}

/// Describes a task. `is_preferred` is whether the task is a first choice for new connections.
pub(crate) fn endpoint(store: &Store, task: &Task, is_preferred: bool) -> Endpoint {
    let hostname = task.spec.container.as_ref().map_or("", |spec| &spec.hostname);
    let shared = backends::shared_namespace(store, task);
    Endpoint {
        host_network: matches!(shared, Some(SharedNamespace::Host)),
        shared_network: match shared {
            Some(SharedNamespace::Task(attachment)) => Some(attachment.into()),
            _ => None,
        },
        task_id: task.id.to_string(),
        node_id: task.node.map(|node| node.to_string()).unwrap_or_default(),
        slot: task.slot.0,
        spec_version: task.spec_version,
        networks: task.networks.iter().map(Into::into).collect(),
        service_id: task.service.to_string(),
        state: state(task, is_preferred, store.is_lost(task)).into(),
        // A task with an invalid template is never started.
        hostname: template::expand(hostname, &TaskContext { store, task }).unwrap_or_default(),
        container_name: container_name(store, task).unwrap_or_default(),
    }
}

fn state(task: &Task, is_preferred: bool, is_lost: bool) -> EndpointState {
    let is_wanted = task.desired == TaskState::Running && !is_lost;
    let has_process = match task.status.manual_state() {
        ManualState::Stopped | ManualState::Restarting => false,
        _ => task.state() == TaskState::Running || task.status.pid != 0,
    };
    match (is_preferred, is_wanted) {
        (true, _) if is_lost => EndpointState::Lost,
        (true, _) => EndpointState::Ready,
        (false, true) if has_process => EndpointState::Unready,
        (false, true) => EndpointState::Starting,
        (false, false) if task.state() >= TaskState::Starting => EndpointState::Stopping,
        (false, false) => EndpointState::Reserved,
    }
}

/// Returns the name that Compose gives a container: `container_name` or `PROJECT-SERVICE-N`.
fn container_name(store: &Store, task: &Task) -> Option<String> {
    if let Some(spec) = task.spec.container.as_ref().filter(|spec| !spec.name.is_empty()) {
        return Some(spec.name.clone());
    }
    let service = store.service(task.service)?;
    shoal_proto::lookup::compose_name(&service.spec.name, &service.short_name, task.slot.0)
}

/// Provides the values with which the task's node expands its hostname.
struct TaskContext<'a> {
    store: &'a Store,
    task: &'a Task,
}

impl TemplateContext for TaskContext<'_> {
    type Error = Infallible;

    fn field(&self, name: &str) -> Option<String> {
        let Task { id, service, service_name, slot, node, .. } = self.task;
        let node = self.store.node((*node)?)?;
        let platform = node.description.platform.as_ref();
        Some(match name {
            ".Service.ID" => service.to_string(),
            ".Service.Name" => service_name.to_string(),
            ".Node.ID" => node.id.to_string(),
            ".Node.Hostname" => node.spec.name.clone(),
            ".Node.Platform.OS" => platform?.os.clone(),
            ".Node.Platform.Architecture" => platform?.architecture.clone(),
            ".Task.ID" => id.to_string(),
            ".Task.Name" => format!("{service_name}.{}.{id}", slot.0),
            ".Task.Slot" => slot.0.to_string(),
            _ => return None,
        })
    }

    fn call(&self, _: &str, _: &str) -> Result<String, Infallible> {
        Ok(String::new())
    }
}
