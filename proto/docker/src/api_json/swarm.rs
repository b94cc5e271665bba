//! Encodes nodes, services, tasks, secrets and configs as dockerd does.

use serde_json::{Value as Json, json};
use shoal_proto::v1::{Network, Node, Payload, Service, ServiceSpec, Task, TaskSpec, TaskState};

use super::rules::Rule::{NullIfEmpty, Omit, OmitEmpty, OrText, OrZero};
use super::rules::{Rules, apply, encode, is_empty};
use crate::{inspect_json, mapping};

/// The default stop grace period, in nanoseconds.
const DEFAULT_GRACE_PERIOD: i64 = 10_000_000_000;

const CONTAINER_SPEC: Rules<'_> = &[
    ("", OmitEmpty, "Labels TTY ReadOnly Mounts Init Sysctls"),
    ("", OrText("default"), "Isolation"),
    ("Healthcheck", OmitEmpty, "Interval Timeout Retries"),
    ("Mounts", OmitEmpty, "Source ReadOnly"),
    ("Mounts.VolumeOptions.DriverConfig", OrText("local"), "Name"),
    ("Privileges", NullIfEmpty, "CredentialSpec SELinuxContext"),
    ("Privileges.SELinuxContext", OrText(""), "User Role Type Level"),
];

const TASK_SPEC: Rules<'_> = &[
    ("", Omit, "Semantics OnUnhealthy"),
    ("", OmitEmpty, "Networks"),
    ("Networks", OmitEmpty, "Aliases"),
    ("LogDriver", OmitEmpty, "Name Options"),
    ("Placement", OmitEmpty, "Constraints Preferences MaxReplicas"),
    ("Placement.Platforms", OmitEmpty, "Architecture OS"),
];

const ENDPOINT: Rules<'_> =
    &[("", OmitEmpty, "Ports VirtualIPs"), ("Ports", OmitEmpty, "PublishedPort")];

const NODE: Rules<'_> = &[
    ("", Omit, "Reserved Free"),
    ("Spec", Omit, "Name"),
    ("Description.Engine", OmitEmpty, "Labels"),
    ("Status", Omit, "OverlayAddr"),
    ("ManagerStatus", OmitEmpty, "Leader"),
];

/// Encodes Docker's `swarm.Node`. `root_pem` is the certificate of the cluster's CA.
pub fn node(node: &Node, root_pem: &str) -> Json {
    let mut shown = encode(inspect_json::node(node).to_json(), NODE);
    shown["Description"]["TLSInfo"] = json!({ "TrustRoot": root_pem });
    shown
}

/// Encodes Docker's `swarm.Secret` or `swarm.Config`.
pub fn payload(payload: &Payload) -> Json {
    let shown = inspect_json::payload(payload).to_json();
    encode(shown, &[("", Omit, "Number"), ("Spec", OmitEmpty, "Data")])
}

/// Encodes Docker's `swarm.Service`. `with_defaults` fills in the unset sections of the spec.
pub fn service(service: &Service, with_defaults: bool) -> Json {
    let mut shown = inspect_json::service(service).to_json();
    encode_service_spec(&mut shown["Spec"], service.spec(), with_defaults);
    if let Some(previous) = inspect_json::previous_spec(service) {
        encode_service_spec(&mut shown["PreviousSpec"], previous, false);
    }
    let endpoint = &mut shown["Endpoint"];
    if is_empty(&endpoint["Ports"]) && is_empty(&endpoint["VirtualIPs"]) {
        endpoint["Spec"] = json!({});
    }
    apply(&mut endpoint["Spec"], ENDPOINT);
    apply(endpoint, ENDPOINT);
    encode(shown, &[("UpdateStatus", OmitEmpty, "Message")])
}

/// Encodes Docker's `swarm.ServiceSpec`.
pub(crate) fn service_spec(spec: &ServiceSpec, with_defaults: bool) -> Json {
    let mut shown = mapping::service::show(spec).to_json();
    encode_service_spec(&mut shown, spec, with_defaults);
    shown
}

fn encode_service_spec(shown: &mut Json, spec: &ServiceSpec, with_defaults: bool) {
    encode_task_spec(&mut shown["TaskTemplate"], spec.task(), with_defaults);
    apply(&mut shown["EndpointSpec"], ENDPOINT);
    apply(shown, &[("", Omit, "Schedule")]);
    for (name, config) in [("UpdateConfig", spec.update), ("RollbackConfig", spec.rollback)] {
        apply(shown, &[(name, OmitEmpty, "Delay"), (name, OrZero, "MaxFailureRatio")]);
        keep_if(
            shown,
            name,
            "Monitor",
            with_defaults || config.is_some_and(|set| set.monitor.is_some()),
        );
        keep_if(shown, "", name, with_defaults || config.is_some());
    }
}

fn encode_task_spec(shown: &mut Json, spec: &TaskSpec, with_defaults: bool) {
    apply(shown, TASK_SPEC);
    let has_limits = spec.container().limits.is_some();
    let has_reservations = spec.reservations.is_some() || !spec.generic_reservations.is_empty();
    keep_if(shown, "Resources", "Limits", has_limits);
    keep_if(shown, "Resources", "Reservations", has_reservations);
    keep_if(shown, "RestartPolicy", "Window", spec.restart.is_some());
    keep_if(shown, "", "Resources", with_defaults || has_limits || has_reservations);
    keep_if(shown, "", "RestartPolicy", with_defaults || spec.restart.is_some());
    keep_if(shown, "", "Placement", with_defaults || spec.placement.is_some());
    let container = &mut shown["ContainerSpec"];
    apply(container, CONTAINER_SPEC);
    if with_defaults && let Json::Object(fields) = container {
        fields.entry("StopGracePeriod").or_insert(json!(DEFAULT_GRACE_PERIOD));
        fields.entry("DNSConfig").or_insert(json!({}));
    }
}

fn keep_if(shown: &mut Json, path: &str, name: &str, is_kept: bool) {
    if !is_kept {
        apply(shown, &[(path, Omit, name)]);
    }
}

/// Encodes Docker's `swarm.Task`. Its attachments describe those of `networks` that it uses.
pub fn task(task: &Task, networks: &[Network]) -> Json {
    let mut shown = inspect_json::task(task).to_json();
    encode_task_spec(&mut shown["Spec"], task.spec(), false);
    if task.status().state() < TaskState::Starting {
        apply(
            &mut shown["Status"],
            &[("", Omit, "ContainerStatus"), ("PortStatus", Omit, "Ports")],
        );
    }

    for (index, attached) in task.networks.iter().enumerate() {
        if let Some(network) = networks.iter().find(|network| network.id == attached.network_id) {
            shown["NetworksAttachments"][index]["Network"] =
                inspect_json::swarm_network(network).to_json();
        }
    }

    let rules = [
        ("", OmitEmpty, "NodeID Slot NetworksAttachments"),
        ("", NullIfEmpty, "Volumes"),
        ("Spec", Omit, "Runtime"),
    ];
    encode(shown, &rules)
}
