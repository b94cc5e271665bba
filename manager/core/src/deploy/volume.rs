//! Validates a stack's volumes against the volumes that exist on nodes.

use shoal_proto::spec::volume::{self, Kind, Source};
use shoal_proto::v1::{StackSpec, StackVolume};

use super::DeployError;
use crate::rules::name::has_stack_prefix;
use crate::store::{Stack, Store};
use crate::volume::mounts;

/// Returns the first external volume that exists on no node.
#[must_use]
pub fn missing_volume<'a>(store: &Store, spec: &'a StackSpec) -> Option<&'a StackVolume> {
    let mut external = spec.volumes.iter().filter(|volume| volume.external && !volume.is_path());
    // Templated names differ per task and cannot be checked here.
    external.find(|volume| !volume.name.contains("{{") && holder(store, &volume.name).is_none())
}

fn holder<'a>(store: &'a Store, name: &'a str) -> Option<&'a str> {
    store.copies(name).next().map(|(node, _)| node.spec.name.as_str())
}

fn source(volume: &StackVolume) -> Option<Source> {
    volume::source(&volume.options.as_ref()?.options).ok()
}

/// Returns another stack that has a volume with the same default name: volume `b_c` of stack `a`
/// and volume `c` of stack `a_b` are both named `a_b_c`.
fn rival_stack(store: &Store, stack: &str, name: &str) -> Option<String> {
    let mut prefixes = name.match_indices('_').map(|(end, _)| &name[..end]);
    let uses_it = |other: &str| {
        let services =
            store.stack_by_name(other).into_iter().flat_map(|other| store.stack_services(other.id));
        let mut mounts = services.flat_map(|service| mounts::of_service(service));
        mounts.any(|mount| mount.source == name)
            || store.copies(name).any(|(_, copy)| copy.stack == other)
    };
    let rival = prefixes.find(|other| *other != stack && uses_it(other))?;
    has_stack_prefix(name, stack).then(|| rival.to_owned())
}

/// Checks that external volumes exist, then calls [`check_conflicts`].
pub(super) fn check(
    store: &Store,
    old: Option<&Stack>,
    spec: &StackSpec,
) -> Result<(), DeployError> {
    if let Some(missing) = missing_volume(store, spec) {
        return Err(DeployError::ExternalVolume { name: missing.name.clone() });
    }
    check_conflicts(store, old, spec)
}

/// Checks that no volume takes the name of another stack's volume or hides existing data.
pub(super) fn check_conflicts(
    store: &Store,
    old: Option<&Stack>,
    spec: &StackSpec,
) -> Result<(), DeployError> {
    for volume in &spec.volumes {
        let is_new = !old
            .iter()
            .flat_map(|old| &old.spec.volumes)
            .any(|earlier| earlier.name == volume.name);
        if is_new
            && !volume.external
            && let Some(stack) = rival_stack(store, &spec.name, &volume.name)
        {
            return Err(DeployError::VolumeCollision { name: volume.name.clone(), stack });
        }

        // Mounting other storage in place of a plain directory would hide the directory's files.
        let mut old_volumes = old.iter().flat_map(|old| &old.spec.volumes);
        let before = old_volumes.find(|earlier| earlier.name == volume.name).and_then(source);
        let (Some(before), Some(now)) = (before, source(volume)) else { continue };
        if before.kind == Kind::Dir
            && now.kind != Kind::Dir
            && let Some(node) = holder(store, &volume.name)
        {
            return Err(DeployError::HiddenFiles {
                name: volume.name.clone(),
                node: node.to_owned(),
                mount: now.to_string(),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::VolumeOptions;

    use super::super::deploy_stack;
    use super::*;
    use crate::testing::{Cluster, declared, node, stack_spec};

    fn refused(cluster: &mut Cluster, spec: &StackSpec) -> Option<(Option<String>, String)> {
        let (deployed, changes) = cluster.propose(|store, context, changes| {
            deploy_stack(store, spec.clone(), true, context, changes)
        });
        match deployed {
            Ok(_) => {
                cluster.apply(changes);
                None
            }
            Err(error) => Some((error.source_path(spec), error.to_string())),
        }
    }

    fn volume(external: bool, options: &[(&str, &str)]) -> StackVolume {
        let options = options.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        let options = VolumeOptions { options: options.collect(), ..VolumeOptions::default() };
        let (key, name) = ("data".to_owned(), "app_data".to_owned());
        StackVolume {
            key,
            name,
            external,
            options: (!external).then_some(options),
            ..Default::default()
        }
    }

    #[test]
    fn rejects_missing_external_volume_and_hidden_data() {
        let mut cluster = Cluster::default();
        let mut spec = stack_spec("app", &["web"]);
        spec.volumes = vec![volume(true, &[])];
        let (path, message) = refused(&mut cluster, &spec).unwrap();
        assert_eq!(path.as_deref(), Some("volumes/data"));
        assert!(message.contains("no node has it"), "{message}");

        let mut first = node(1);
        first.description.volumes.insert("app_data".to_owned(), Default::default());
        cluster.put(first);
        assert_eq!(refused(&mut cluster, &spec), None);
        let memory = |size| volume(false, &[("type", "tmpfs"), ("o", size)]);
        for volume in [memory("size=1m"), memory("size=2m"), volume(false, &[])] {
            spec.volumes = vec![volume];
            assert_eq!(refused(&mut cluster, &spec), None);
        }
        spec.volumes = vec![memory("size=1m")];
        let (path, message) = refused(&mut cluster, &spec).unwrap();
        assert_eq!(path.as_deref(), Some("volumes/data/driver_opts"));
        assert!(message.contains("that mounting a tmpfs would hide"), "{message}");
    }

    #[test]
    fn container_name_is_unique_and_released_with_service() {
        let mut cluster = Cluster::default();
        let named = |stack: &str, service: &str| {
            let mut spec = stack_spec(stack, &[service]);
            let task = declared(&mut spec, service).task.get_or_insert_default();
            "postgres".clone_into(&mut task.container.get_or_insert_default().name);
            spec
        };
        assert_eq!(refused(&mut cluster, &named("shop", "db")), None);
        let (path, message) = refused(&mut cluster, &named("blog", "db")).unwrap();
        assert_eq!(path.as_deref(), Some("services/db/container_name"));
        assert!(message.contains("already used by service shop_db"), "{message}");
        // A service that replaces the owner within the stack can take over the name.
        assert_eq!(refused(&mut cluster, &named("shop", "database")), None);
        let owner = cluster.store.service_by_container("postgres").unwrap();
        assert_eq!(owner.spec.name, "shop_database");
    }
}
