//! Applies a Docker client's update to a native spec as a three-way merge.
//!
//! A client sends back the whole spec, which lacks the settings that only Shoal has. The merge
//! compares it with the spec as the client saw it, and changes only what differs. All other fields
//! keep their exact value and order, because any change to a task spec replaces the tasks.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shoal_proto::net::port::coalesce;
use shoal_proto::spec::image_name::fully_qualified;
use shoal_proto::v1::{
    ContainerLimits, ContainerSpec, HealthCheck, LogDriver, Mount, NetworkAttachmentSpec,
    PayloadReference, Placement, PortSpec, Resources, RestartPolicy, ServiceSpec, TaskSpec, Ulimit,
    UpdateConfig, VolumeOptions,
};

use crate::request::Result;

/// The major and minor version of Docker's API.
pub type ApiVersion = (u32, u32);

/// Fields of `ContainerSpec` with the API version that added them. Older clients drop them.
const LATER_FIELDS: [(&str, ApiVersion); 14] = [
    ("Init", (1, 37)),
    ("Sysctls", (1, 40)),
    ("Mounts.BindOptions.NonRecursive", (1, 40)),
    ("CapabilityAdd", (1, 41)),
    ("CapabilityDrop", (1, 41)),
    ("Ulimits", (1, 41)),
    ("Mounts.BindOptions.CreateMountpoint", (1, 42)),
    ("Mounts.BindOptions.ReadOnlyNonRecursive", (1, 44)),
    ("Healthcheck.StartInterval", (1, 44)),
    ("Privileges", (1, 44)),
    ("Mounts.VolumeOptions.Subpath", (1, 45)),
    ("Mounts.TmpfsOptions.Options", (1, 46)),
    ("OomScoreAdj", (1, 46)),
    ("Mounts.ImageOptions", (1, 48)),
];

/// Returns whether a request is an edited copy of a response. Clients that build a spec themselves
/// do not name the runtime.
pub fn is_sent_back(document: &Value) -> bool {
    document["TaskTemplate"]["Runtime"] == "container"
}

/// Returns `current` with the changes that a client of API `version` has made in `new`.
///
/// In a spec that [`is_sent_back`], default values may stem from `insertDefaults` and are no change.
/// Otherwise they are stored, because the client expects to read them back.
///
/// # Errors
/// Fails if Docker's form of `current` cannot be parsed.
pub fn apply(
    current: &ServiceSpec,
    mut new: ServiceSpec,
    version: ApiVersion,
    is_sent_back: bool,
) -> Result<ServiceSpec> {
    let mut seen = crate::api_json::service_spec(current, is_sent_back);
    for (path, _) in LATER_FIELDS.into_iter().filter(|(_, added)| version < *added) {
        clear(&mut seen["TaskTemplate"]["ContainerSpec"], path);
    }
    let base = super::parse(&seen)?;
    if let Some((base, new)) = base.task.as_ref().zip(new.task.as_mut()) {
        keep_same_image(base, new);
    }

    let mut merged = current.clone();
    merged.merge(&base, &new);
    // The merge drops a restart policy that has only default values, but the client expects to read
    // it back.
    if !is_sent_back && new.task().restart.is_some() {
        merged.task.get_or_insert_default().restart.get_or_insert_default();
    }
    if base.ports != new.ports {
        merged.ports = merge_ports(&current.ports, &new.ports);
    }
    Ok(merged)
}

/// Sets the field at the dotted `path` to null, in every element of the arrays along the path.
fn clear(value: &mut Value, path: &str) {
    let (name, rest) = path.split_once('.').unwrap_or((path, ""));
    match value {
        _ if path.is_empty() => *value = Value::Null,
        Value::Array(items) => items.iter_mut().for_each(|item| clear(item, path)),
        _ => value.get_mut(name).into_iter().for_each(|field| clear(field, rest)),
    }
}

/// Undoes what Docker's client does to an unchanged image: it normalizes the name, and lists the
/// platforms only if it has queried the registry.
fn keep_same_image(base: &TaskSpec, new: &mut TaskSpec) {
    let Some((old, container)) = base.container.as_ref().zip(new.container.as_mut()) else {
        return;
    };
    let before = fully_qualified(&old.image);
    let after = fully_qualified(&container.image);
    let has_only_lost_digest = before.split('@').next() == Some(&*after);
    if before == after {
        container.image.clone_from(&old.image);
    } else if !has_only_lost_digest {
        return;
    }

    let old_placement = base.placement();
    let had_platforms = !old_placement.platforms.is_empty();
    let has_platforms = !new.placement().platforms.is_empty();
    if had_platforms != has_platforms {
        new.placement.get_or_insert_default().platforms.clone_from(&old_placement.platforms);
    }
}

/// Returns the `new` ports. Each keeps the host address and other settings of the current port with
/// the same host port or, failing that, the same target.
fn merge_ports(current: &[PortSpec], new: &[PortSpec]) -> Vec<PortSpec> {
    let current: Vec<_> = current.iter().flat_map(PortSpec::individual_ports).collect();

    // Index the positions of the current ports in reverse, so that the earliest is used first. A
    // port without a fixed host port is identified by its target.
    let mut by_host = BTreeMap::<_, Vec<usize>>::new();
    let mut by_target = BTreeMap::new();
    let host_key = |port: &PortSpec| match port.published_port {
        0 => (port.protocol, 0, port.target_port),
        published => (port.protocol, published, 0),
    };
    for (position, port) in current.iter().enumerate().rev() {
        by_host.entry(host_key(port)).or_default().push(position);
        by_target.insert((port.protocol, port.target_port), position);
    }

    let merged = new.iter().flat_map(PortSpec::individual_ports).map(|port| {
        let same_host_port = by_host.get_mut(&host_key(&port)).and_then(|unmatched| {
            // One host port can forward to different targets on different addresses.
            let exact =
                unmatched.iter().rposition(|old| current[*old].target_port == port.target_port);
            let earliest = unmatched.len().checked_sub(1);
            Some(unmatched.remove(exact.or(earliest)?))
        });
        let same_target = by_target.get(&(port.protocol, port.target_port)).copied();
        let Some(position) = same_host_port.or(same_target) else {
            // An added port sorts after the current ports.
            return (usize::MAX, port);
        };

        let PortSpec { name, target_port, published_port, mode, .. } = port;
        (
            position,
            PortSpec { name, target_port, published_port, mode, ..current[position].clone() },
        )
    });

    let mut merged: Vec<_> = merged.collect();
    merged.sort_by_key(|(position, _)| *position);
    coalesce(&merged.into_iter().map(|(_, port)| port).collect::<Vec<_>>())
}

trait Merge {
    /// Applies the differences between `base` and `new`.
    fn merge(&mut self, base: &Self, new: &Self);
}

/// An element of a list whose order clients do not preserve.
trait Keyed {
    fn key(&self) -> impl Ord;
}

/// Implements [`Merge`] from the fields that Docker's API has: those that are replaced as a whole,
/// and after the semicolon those that are merged.
macro_rules! mergeable {
    ($($type:ident { $($plain:ident),* $(; $($nested:ident),*)? })*) => {$(
        impl Merge for $type {
            fn merge(&mut self, base: &Self, new: &Self) {
                $(replace_if_changed(&mut self.$plain, &base.$plain, &new.$plain);)*
                $($(self.$nested.merge(&base.$nested, &new.$nested);)*)?
            }
        }
    )*};
}

mergeable! {
    ServiceSpec { name, labels, mode, endpoint_mode; task, update, rollback }
    UpdateConfig { parallelism, delay, failure_action, monitor, max_failure_ratio, order }
    TaskSpec {
        force_update, generic_reservations; container, reservations, restart, placement, networks
    }
    Resources { nano_cpus, memory_bytes }
    RestartPolicy { condition, delay, max_attempts, window }
    Placement { spread, max_replicas_per_node, platforms; constraints }
    NetworkAttachmentSpec { network_id; aliases }
    ContainerSpec {
        image, labels, command, set_command, args, set_args, hostname, working_dir, user, init, tty,
        no_new_privileges, stop_signal, stop_grace_period, open_stdin, read_only, dns, dns_search,
        sysctls, oom_score_adj, network_mode;
        env, group_add, security, mounts, healthcheck, extra_hosts, dns_options, payloads, cap_add,
        cap_drop, ulimits, limits, log
    }
    ContainerLimits { nano_cpus, memory_bytes, pids }
    HealthCheck { test, http, interval, timeout, start_period, start_interval, retries }
    LogDriver { name, options }
    Mount {
        read_only, tmpfs_size_bytes, tmpfs_mode, tmpfs_options, create_host_path, propagation,
        recursive, no_copy, subpath, replicas, disposable, shared_storage; volume
    }
    VolumeOptions { options, labels, labels_only }
    PayloadReference { payload_id, uid, gid, mode }
    Ulimit { soft, hard }
}

fn replace_if_changed<T: Clone + PartialEq>(current: &mut T, base: &T, new: &T) {
    if base != new {
        current.clone_from(new);
    }
}

impl Merge for String {
    fn merge(&mut self, base: &Self, new: &Self) {
        replace_if_changed(self, base, new);
    }
}

/// An absent message equals an empty message.
impl<T: Merge + Clone + Default + PartialEq> Merge for Option<T> {
    fn merge(&mut self, base: &Self, new: &Self) {
        let empty = T::default();
        let mut merged = self.clone().unwrap_or_default();
        merged.merge(base.as_ref().unwrap_or(&empty), new.as_ref().unwrap_or(&empty));
        if merged != *self.as_ref().unwrap_or(&empty) {
            let is_removed = new.is_none() && merged == empty;
            *self = if is_removed { None } else { Some(merged) };
        }
    }
}

impl<T: Merge + Keyed + Clone> Merge for Vec<T> {
    fn merge(&mut self, base: &Self, new: &Self) {
        let current = std::mem::take(self);
        let [before, after] = [base, new]
            .map(|list| list.iter().map(|item| (item.key(), item)).collect::<BTreeMap<_, _>>());

        for item in &current {
            let mut merged = item.clone();
            match (before.get(&item.key()), after.get(&item.key())) {
                (Some(base), Some(new)) => merged.merge(base, new),
                // The client removed the item.
                (Some(_), None) => continue,
                (None, Some(new)) => merged.clone_from(new),
                // The client never saw the item.
                (None, None) => {}
            }
            self.push(merged);
        }

        let known: BTreeSet<_> = current.iter().map(Keyed::key).collect();
        self.extend(new.iter().filter(|item| !known.contains(&item.key())).cloned());
    }
}

impl Keyed for String {
    fn key(&self) -> impl Ord {
        self
    }
}

impl Keyed for NetworkAttachmentSpec {
    fn key(&self) -> impl Ord {
        &self.network_id
    }
}

impl Keyed for Ulimit {
    fn key(&self) -> impl Ord {
        &self.name
    }
}

/// Another source must not inherit settings such as `disposable`.
impl Keyed for Mount {
    fn key(&self) -> impl Ord {
        (self.r#type, &self.source, &self.target)
    }
}

impl Keyed for PayloadReference {
    fn key(&self) -> impl Ord {
        (self.kind, &self.name, &self.target)
    }
}
