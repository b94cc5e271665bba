//! Errors from stack and service operations.

use shoal_proto::v1::PayloadKind;

use super::{MirrorProblem, RouteProblem, SpecError};
use crate::allocator::PortInUse;
use crate::backup_policy::PolicyError;
use crate::network::NetworkError;
use crate::rules::lookup::LookupError;
use crate::secrets_configs::PayloadError;
use crate::store::Reserved;

/// Error returned when a stack or service cannot be created or changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DeployError {
    /// The spec is invalid.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// Rolling back a one-shot would release services that wait for its newer version.
    #[error(
        "cannot roll back only {service}: the new version of {dependent} waits for it, and would \
         start without it; roll back the stack (\"ctl stack rollback\")"
    )]
    AwaitedOneShot {
        /// The one-shot service.
        service: String,
        /// The service that waits for it.
        dependent: String,
    },
    /// Secrets have changed both in the cluster and in the project.
    #[error(
        "secret {} was rotated by hand, and the project has yet another value; overwrite it with \
         the project's (--overwrite-secrets), or keep the cluster's value with \"ctl stack deploy \
         --keep-secrets\"",
        names.join(", ")
    )]
    RotatedSecrets {
        /// Full names of the secrets.
        names: Vec<String>,
    },
    /// A rollback would give secrets or the variables of a Git source their earlier values.
    #[error(
        "rolling back to revision {revision} would change {}; choose whether to keep the current \
         value (--keep-secrets in ctl) or restore the earlier value (--restore-secrets)",
        secrets_and_variables(names)
    )]
    RevertedSecrets {
        /// Full names of the secrets, and `${NAME}` for each variable.
        names: Vec<String>,
        /// The revision to restore.
        revision: u64,
    },
    /// Several replicas would write to a volume, and no choice says whether they share it.
    #[error(
        "service {service}: {replicas} replicas would write to {}, which exists on one node only; {}",
        crate::volume::describe(.volume),
        replica_choices(.volume, .other_users)
    )]
    ReplicasUndecided {
        /// The service.
        service: String,
        /// The volume or host path.
        volume: String,
        /// Number of concurrent tasks.
        replicas: u64,
        /// The other services that mount the volume.
        other_users: Vec<String>,
    },
    /// A service would write to a database's data beside a service that the deploy does not remove.
    #[error(
        "service {service} would write to {} beside {orphan}, which is not in the compose file \
         but keeps running; remove the services of other compose files (--prune), or run \"ctl \
         service rm {orphan}\"",
        crate::volume::describe(.volume)
    )]
    OrphanedWriter {
        /// The service in the compose file.
        service: String,
        /// The service that is missing from it.
        orphan: String,
        /// The volume or host path.
        volume: String,
    },
    /// The host paths that a service begins to write to have data, but not on exactly one node.
    #[error(
        "service {service}: cannot choose a node, because {}; choose one with a placement \
         constraint, such as node.hostname == NODE",
        .locations.join(", and ")
    )]
    PathsUndecided {
        /// The service.
        service: String,
        /// A description of where each path or volume has data.
        locations: Vec<String>,
    },
    /// A host path that a service begins to write to may have data on a node that has not answered.
    #[error(
        "service {service}: cannot choose a node, because {node} has not answered whether {path} \
         has data there; try again when that node is ready, remove it if it is lost, or exclude it \
         with a placement constraint, such as node.hostname != NODE"
    )]
    PathUnchecked {
        /// The service.
        service: String,
        /// The host path.
        path: String,
        /// The name of the node.
        node: String,
    },
    /// A route of the HTTP ingress cannot be served.
    #[error("service {service}: cannot route {route}: {problem}")]
    Route {
        /// The service.
        service: String,
        /// Position of the route in the service's spec.
        index: usize,
        /// Host and path of the route.
        route: String,
        /// The reason.
        problem: Box<RouteProblem>,
    },
    /// Another stack has reserved a host name or port.
    #[error("service {service}: {reserved}")]
    Reserved {
        /// The service.
        service: String,
        /// Position of the route in the service's spec, or `None` for a published port.
        route: Option<usize>,
        /// The reservation.
        reserved: Reserved,
    },
    /// A reservation to release does not exist.
    #[error(
        "stack {stack} has not reserved {name} (reserved: {}); if a service of the stack still \
         uses it, remove it from that service first",
        if .reserved.is_empty() { "nothing".to_owned() } else { reserved.join(", ") }
    )]
    NotReserved {
        /// The stack.
        stack: String,
        /// The requested host name or port.
        name: String,
        /// The stack's reservations.
        reserved: Vec<String>,
    },
    /// A service publishes a port of the HTTP ingress while routes exist.
    #[error(
        "service {service}: port {port}/tcp is used by the HTTP ingress; give the service a route \
         with x-shoal-ingress, or change the ingress ports with \"ctl ingress update\""
    )]
    IngressPort {
        /// The service.
        service: String,
        /// The published port.
        port: u16,
    },
    /// A flag contradicts the choice that was made for a volume.
    #[error(
        "the request (--volume-replicas) contradicts the choice that was made for volume \
         {volume}; to change it, set x-shoal-replicas in the compose file (--mount has \
         volume-replicas for that)"
    )]
    ReplicasDecided {
        /// The volume.
        volume: String,
    },
    /// A deploy from another node would separate a service from its data.
    #[error(
        "service {service} has written to {path} on node {node}; deploy from that node, or run \
         \"ctl stack deploy --relocate-paths\" to use this node's files instead"
    )]
    DataOnOtherNode {
        /// The service.
        service: String,
        /// The project path on the other node.
        path: String,
        /// The node that has the data.
        node: String,
    },
    /// A volume's backup policy is invalid.
    #[error("volume {name}: {error}")]
    Backup {
        /// The volume's name.
        name: String,
        /// The problem with the policy.
        error: PolicyError,
    },
    /// A volume's `x-shoal-mirror` cannot be applied.
    #[error("volume {name}: {problem}")]
    Mirror {
        /// The volume's name.
        name: String,
        /// The reason.
        problem: MirrorProblem,
    },
    /// A port is already published by another service.
    #[error("service {service}: {clash}; publish another port or remove that service")]
    Port {
        /// The service that requests the port.
        service: String,
        /// The conflicting port and its owner.
        clash: PortInUse,
    },
    /// A port belongs to a node's agent.
    #[error(
        "service {service}: port {port} is in use by the agent ({purpose}) on node {node}; publish \
         another port"
    )]
    AgentPort {
        /// The service that requests the port.
        service: String,
        /// The port and its protocol.
        port: String,
        /// The port's purpose in the agent.
        purpose: String,
        /// The node's name.
        node: String,
    },
    /// The container name is already used by another service.
    #[error(
        "service {service}: container name {name} is already used by service {owner}; choose \
         another name, or omit it to use {service}.1"
    )]
    ContainerName {
        /// The service that requests the name.
        service: String,
        /// The container name.
        name: String,
        /// The service that uses the name.
        owner: String,
    },
    /// The default names of a new service's containers collide with those of another service.
    #[error(
        "service {service}: its container names, such as {name}, collide with those of service \
         {owner}; rename the service or the stack"
    )]
    ComposeName {
        /// The new service.
        service: String,
        /// The name of its first container.
        name: String,
        /// The service that uses such a name.
        owner: String,
    },
    /// An external network does not exist.
    #[error(
        "network {name} is declared external and does not exist; create it with \"ctl network \
         create {name}\""
    )]
    ExternalNetwork {
        /// The full network name.
        name: String,
    },
    /// A network must be recreated but has users outside its stack.
    #[error(
        "network {name} must be recreated for its new settings, but it is also used by {}; \
         disconnect or remove them first",
        users.join(", ")
    )]
    NetworkInUse {
        /// The network name.
        name: String,
        /// Descriptions of the services and containers outside the stack.
        users: Vec<String>,
    },
    /// An external volume does not exist on any node.
    #[error(
        "volume {name} is declared external, and no node has it; create it with \"ctl volume \
         create {name}\""
    )]
    ExternalVolume {
        /// The volume name.
        name: String,
    },
    /// A volume's new mount options would hide its existing data.
    #[error(
        "volume {name} has local data on node {node} that mounting {mount} would hide; use \
         another volume name, or remove the volume from that node first"
    )]
    HiddenFiles {
        /// The volume name.
        name: String,
        /// The node that has the data.
        node: String,
        /// The requested mount source.
        mount: String,
    },
    /// The default names of two stacks' volumes are equal.
    #[error(
        "volume {name} belongs to stack {stack}; rename it, or share it with \"external: true\""
    )]
    VolumeCollision {
        /// The volume name.
        name: String,
        /// The other stack.
        stack: String,
    },
    /// The stack would start writing to a volume that services outside it write to.
    #[error(
        "volume {name} is written by {}, and a second writer corrupts most databases; give the \
         volume another name, mount it read-only, declare it \"external: true\" to share it, or \
         clone the other stack (\"ctl stack clone\")", .services.join(", ")
    )]
    SharedVolume {
        /// The volume name.
        name: String,
        /// The other writers.
        services: Vec<String>,
    },
    /// Like [`Self::SharedVolume`], for a mount that cannot be declared external.
    #[error(
        "{} is written by {}, and a second writer corrupts most databases; use other data, mount \
         it read-only, or clone the other stack (\"ctl stack clone\"); to share it, set \
         \"x-shoal-replicas: shared\" (--mount takes volume-replicas=shared)",
        crate::volume::describe(.name), .services.join(", ")
    )]
    SharedMount {
        /// The volume name or host path.
        name: String,
        /// The other writers.
        services: Vec<String>,
    },
    /// A change to one service would undo the overrides of a preview.
    #[error("stack {stack} is a preview, which keeps these limits: {}", .overrides.join("; "))]
    PreviewOverride {
        /// The preview.
        stack: String,
        /// Descriptions of the overrides.
        overrides: Vec<String>,
    },
    /// A change to one service would undo the overrides of a clone.
    #[error(
        "stack {stack} is a clone, and the change conflicts with its overrides ({}); see \"ctl \
         stack clone --help\"", .overrides.join("; ")
    )]
    CloneOverride {
        /// The clone.
        stack: String,
        /// Descriptions of the overrides.
        overrides: Vec<String>,
    },
    /// The stack is still being removed.
    #[error("stack {name} is being removed; deploy it again when it is gone")]
    Removing {
        /// The stack.
        name: String,
    },
    /// A service or network with this name exists outside the stack.
    #[error("the {kind} name {name} is already in use outside stack {stack}")]
    NotInStack {
        /// The object type, such as "service" or "network".
        kind: &'static str,
        /// The full name.
        name: String,
        /// The stack being deployed.
        stack: String,
    },
    /// Two keys in a compose file define different objects with the same name.
    #[error(
        "the {kind}s {} and {} are both called {name}; rename one of them, or use a single \
         definition",
        keys[0], keys[1]
    )]
    SameName {
        /// The object type: "network", "secret" or "config".
        kind: &'static str,
        /// The full name.
        name: String,
        /// The keys, in the order of the file.
        keys: [String; 2],
    },
    /// A secret or config is invalid.
    #[error(transparent)]
    Payload(#[from] PayloadError),
    /// An external secret or config does not exist.
    #[error(
        "{kind} {name} is declared external and does not exist; create it with \"ctl {kind} \
         create {name} FILE\""
    )]
    ExternalPayload {
        /// The payload kind.
        kind: PayloadKind,
        /// The full name of the secret or config.
        name: String,
    },
    /// A service with this name is still being removed.
    #[error("service {name} is being removed; try again when its tasks have stopped")]
    NamePendingRemoval {
        /// The service name.
        name: String,
    },
    /// A service with this name already exists.
    #[error("a service named {name} already exists")]
    AlreadyExists {
        /// The service name.
        name: String,
    },
    /// An immutable property of the service would change.
    #[error("service {service}: {what} cannot be changed; remove and recreate the service")]
    Immutable {
        /// The service.
        service: String,
        /// The immutable property: "its name" or "its mode".
        what: &'static str,
    },
    /// The service is being removed.
    #[error("service {service} is being removed; recreate it once the removal completes")]
    ServiceRemoving {
        /// The service.
        service: String,
    },
    /// A network cannot be created as specified.
    #[error(transparent)]
    Addresses(#[from] NetworkError),
    /// A network lookup failed.
    #[error(transparent)]
    Network(#[from] LookupError),
    /// The service was modified concurrently.
    #[error("service {service} was modified concurrently; inspect it and try again")]
    Stale {
        /// The service.
        service: String,
    },
    /// The requested revision does not exist or is no longer retained.
    #[error("service {service} has no revision {revision}; available revisions: {}", list(kept))]
    Revision {
        /// The service.
        service: String,
        /// The requested revision.
        revision: u64,
        /// The available revisions.
        kept: Vec<u64>,
    },
    /// The service has no earlier revision.
    #[error("service {service} has no earlier revision to roll back to")]
    OnlyRevision {
        /// The service.
        service: String,
    },
    /// Only replicated services can be scaled.
    #[error("service {service} is not replicated and cannot be scaled")]
    NotReplicated {
        /// The service.
        service: String,
    },
}

/// Describes how to choose whether replicas share the volume or host path `name`.
fn replica_choices(name: &str, other_users: &[String]) -> String {
    let advice = match other_users {
        [] => String::new(),
        users => format!(
            "choose shared, because it is also mounted by {}, whose files a separate replica would \
             not see: ",
            users.join(", ")
        ),
    };
    let choices = if name.starts_with('/') {
        "add \"x-shoal-replicas: shared\" (one node, one directory) or \"x-shoal-replicas: \
         separate\" (a node per replica) to the bind mount in the compose file (--volume-replicas \
         shared does that for a deploy or scale, and --mount takes \
         volume-replicas=shared|separate)"
    } else {
        "add \"x-shoal-replicas: shared\" (one node, one volume) or \"x-shoal-replicas: \
         separate\" (a volume per replica) to the volume in the compose file (--volume-replicas \
         shared|separate does that for a deploy or scale, and --mount takes \
         volume-replicas=shared|separate); with the Docker CLI, set x-shoal-replicas as a label \
         of the volume"
    };
    format!("{advice}{choices}")
}

fn secrets_and_variables(names: &[String]) -> String {
    let described = names.iter().map(|name| {
        let noun = if name.starts_with('$') { "variable" } else { "secret" };
        format!("{noun} {name}")
    });
    described.collect::<Vec<_>>().join(", ")
}

fn list(numbers: &[u64]) -> String {
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}
