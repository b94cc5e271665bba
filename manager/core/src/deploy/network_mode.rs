//! Services without a network of the cluster's: on their node's own (`host`), or on none at all. Both are
//! asked for as networks, as in Swarm, or by `network_mode`, as in compose files.

use shoal_proto::spec::colocation::OF_SERVICE;
use shoal_proto::v1::ServiceSpec;

use super::validate::{SpecError, broken};
use crate::store::Store;

/// What there is beside networks.
const MODES: [&str; 2] = ["host", "none"];

/// Makes a network mode of what stands for one among the networks.
///
/// # Errors
/// It does not go with the rest of the spec.
pub(super) fn settle(
    spec: &mut ServiceSpec,
    mode_of: impl Fn(&str) -> Option<&'static str>,
) -> Result<(), SpecError> {
    let object = format!("service {:?}", spec.name);
    let Some(task) = &mut spec.task else { return Ok(()) };
    let asked = task.networks.iter().find_map(|attached| mode_of(&attached.network_id));
    if let Some(mode) = asked {
        if task.networks.len() > 1 {
            return Err(broken(&object, format!("the network {mode} excludes all others")));
        }
        task.networks.clear();
        mode.clone_into(&mut task.container.get_or_insert_default().network_mode);
    }
    let mode = task.container.as_ref().map_or("", |container| &container.network_mode);
    if mode.is_empty() {
        return Ok(());
    }
    let is_shared = mode.starts_with(OF_SERVICE);
    if !MODES.contains(&mode) && !is_shared {
        let known = MODES.join(", ");
        let rule = format!("network mode {mode:?} is unknown; there are {known} and service:NAME");
        return Err(broken(&object, rule));
    }
    if !task.networks.is_empty() {
        return Err(broken(&object, format!("the network {mode} excludes all others")));
    }
    if !spec.ports.is_empty() {
        let why = match mode {
            "host" => "what it listens on is open on its node by itself",
            _ if is_shared => "publish them with that service",
            _ => "nobody reaches it",
        };
        return Err(broken(
            &object,
            format!("no ports are published with the network {mode}: {why}"),
        ));
    }
    Ok(())
}

/// The network mode that an external network stands for, as in Swarm.
pub(super) fn mode_of(store: &Store, name: &str) -> Option<&'static str> {
    let mode = MODES.into_iter().find(|mode| *mode == name)?;
    store.network_by_name(name).is_none().then_some(mode)
}
