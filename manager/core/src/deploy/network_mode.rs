//! Handles the `host` and `none` network modes of services. They can be requested as networks, as
//! in Swarm, or with `network_mode`, as in compose files.

use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::ServiceSpec;

use super::validate::{SpecError, invalid};
use crate::store::Store;

/// Network modes that can be specified in place of a network.
const MODES: [&str; 2] = ["host", "none"];

/// Converts a `host` or `none` network attachment into a network mode and validates the mode.
///
/// # Errors
///
/// Returns an error if the mode is unknown or is combined with other networks or published ports.
pub(super) fn resolve_network_mode(
    spec: &mut ServiceSpec,
    mode_of: impl Fn(&str) -> Option<&'static str>,
) -> Result<(), SpecError> {
    let object = format!("service {:?}", spec.name);
    let Some(task) = &mut spec.task else { return Ok(()) };

    let requested = task.networks.iter().find_map(|attached| mode_of(&attached.network_id));
    if let Some(mode) = requested {
        if task.networks.len() > 1 {
            return Err(invalid(
                &object,
                format!("network {mode} cannot be combined with other networks"),
            ));
        }
        task.networks.clear();
        mode.clone_into(&mut task.container.get_or_insert_default().network_mode);
    }

    let mode = task.container.as_ref().map_or("", |container| &container.network_mode);
    if mode.is_empty() {
        return Ok(());
    }

    let is_shared = NamespaceMode::parse(mode).service().is_some();
    if !MODES.contains(&mode) && !is_shared {
        let known = MODES.join(", ");
        let rule =
            format!("network mode {mode:?} is unknown; valid values: {known} and service:NAME");
        return Err(invalid(&object, rule));
    }

    if !task.networks.is_empty() {
        return Err(invalid(
            &object,
            format!("network {mode} cannot be combined with other networks"),
        ));
    }
    if !spec.ports.is_empty() {
        let reason = match mode {
            "host" => "the container listens directly on the node's ports",
            _ if is_shared => "publish them on that service instead",
            _ => "the container is not reachable",
        };
        return Err(invalid(
            &object,
            format!("cannot publish ports with network mode {mode}: {reason}"),
        ));
    }
    Ok(())
}

/// Returns the network mode that the external network `name` stands for, as in Swarm.
pub(super) fn mode_of(store: &Store, name: &str) -> Option<&'static str> {
    let mode = MODES.into_iter().find(|mode| *mode == name)?;
    store.network_by_name(name).is_none().then_some(mode)
}
