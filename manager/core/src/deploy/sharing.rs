//! Keeps two stacks from writing to the same data by accident.
//!
//! The check reads specs instead of volume records, because a service that is stopped or has not
//! been scheduled yet will write too.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::spec::volume::{self, Kind};
use shoal_proto::v1::{MountType, ServiceSpec, StackSpec};

use super::DeployError;
use crate::name::has_stack_prefix;
use crate::store::{Service, Store};
use crate::volume::{describe, mounts};

/// Template fields whose values differ between any two services.
const UNIQUE_FIELDS: [&str; 4] = [".Service.ID", ".Service.Name", ".Task.ID", ".Task.Name"];

/// Returns the volume names and host paths that a service mounts writable.
fn written(service: &ServiceSpec) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for mount in mounts::of_task(service.task()).filter(|mount| !mount.read_only) {
        let backing = mount.volume.as_ref().and_then(|own| volume::source(&own.options).ok());
        let is_data = mount.r#type() == MountType::Volume || mount.is_node_local();
        if is_data && !backing.as_ref().is_some_and(volume::Source::is_read_only) {
            let path = backing.filter(|one| one.kind == Kind::Bind).map(|one| one.device);
            let name = mount.source.replace("{{.Service.Name}}", &service.name);
            all.extend(
                path.into_iter().chain([name]).map(|one| one.trim_end_matches('/').to_owned()),
            );
        }
    }
    all.retain(|name| !name.is_empty() && !UNIQUE_FIELDS.iter().any(|field| name.contains(field)));
    all
}

fn is_external(stack: &StackSpec, name: &str) -> bool {
    let mut declared = stack.volumes.iter().filter(|one| one.name == name).peekable();
    !name.starts_with('/') && declared.peek().is_some() && declared.all(|one| one.external)
}

/// Checks the data that `services` of `stack` write to. Returns a warning for each volume that the
/// stack already shares, and for each host path, which cannot be declared external.
///
/// # Errors
/// Fails if the stack would start writing to a volume of other writers without declaring it external.
pub(super) fn check<'a>(
    store: &Store,
    stack: &StackSpec,
    services: impl Iterator<Item = &'a ServiceSpec>,
) -> Result<Vec<String>, DeployError> {
    let names = services.flat_map(written).filter(|name| !is_external(stack, name));
    let mut writers: BTreeMap<String, Vec<&Service>> =
        names.map(|name| (name, Vec::new())).collect();
    if writers.is_empty() {
        return Ok(Vec::new());
    }
    for service in store.services() {
        for name in written(&service.spec) {
            writers.entry(name).and_modify(|all| all.push(service));
        }
    }
    let stack_of = |service: &Service| Some(&store.stack(service.stack?)?.spec);
    let mut warnings = Vec::new();
    for (name, all) in writers {
        let (own, others): (Vec<&Service>, Vec<&Service>) = all
            .into_iter()
            .partition(|one| stack_of(one).is_some_and(|spec| spec.name == stack.name));
        // The stack whose volume others have declared external may be removed and deployed again.
        let is_owner = (!own.is_empty() || has_stack_prefix(&name, &stack.name))
            && others.iter().all(|one| stack_of(one).is_none_or(|spec| is_external(spec, &name)));
        if others.is_empty() || is_owner {
            continue;
        }
        let mut services: Vec<String> = others.iter().map(|one| one.spec.name.clone()).collect();
        services.sort();
        // A mount that is added to one service names the volume on purpose, and has no declaration.
        let is_declared = stack.volumes.iter().any(|one| one.name == name);
        let remedy = match name.starts_with('/') {
            true => "for a separate copy of a stack, use \"ctl stack clone\"",
            false if own.is_empty() && is_declared => {
                return Err(DeployError::SharedVolume { name, services });
            }
            false => "if that is intended, declare it \"external: true\" in all stacks but one",
        };
        warnings.push(format!(
            "{} is also written by {}, which corrupts most databases; {remedy}",
            describe(&name),
            services.join(", ")
        ));
    }
    Ok(warnings)
}
