//! Detects services that were renamed in a compose file. A renamed service keeps its identity and
//! gets a normal rolling update, so old tasks run until their replacements are ready, and ports,
//! addresses and storage carry over.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::ServiceId;
use shoal_proto::spec::pre_start;
use shoal_proto::v1::{ContainerSpec, Mount, MountType, PortSpec, ServiceSpec, TaskSpec};

use super::validate;
use crate::store::{Service, Store, container_name};
use crate::volume::anonymous;

/// Existing services, keyed by their new names.
pub(super) type Renamed<'a> = BTreeMap<String, &'a Arc<Service>>;

/// Evidence that a new service is a renamed old service, from weakest to strongest. The image
/// repository must always match, because a different application could not use the old data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Similarity {
    /// The old service has data that only its successor can find.
    AnonymousData,
    /// Both write to the same volume or host directory.
    Files,
    /// Both use the same published port or container name.
    Claim,
    /// The task specs differ only in their network aliases.
    Task,
}

/// Matches the new services in `specs` against the services in `gone` to find renames.
pub(super) fn detect_renames<'a>(
    store: &'a Store,
    specs: &[ServiceSpec],
    gone: &BTreeSet<ServiceId>,
) -> Renamed<'a> {
    let mut candidates = Vec::new();
    for spec in specs.iter().filter(|spec| store.service_by_name(&spec.name).is_none()) {
        for old in gone.iter().filter_map(|id| store.service(*id)) {
            let likeness = similarity(store, old, spec);
            candidates.extend(likeness.map(|likeness| (likeness, &spec.name, old)));
        }
    }
    candidates.sort_by_key(|(likeness, name, old)| (Reverse(*likeness), *name, &old.spec.name));

    let mut renamed = Renamed::new();
    for (_, name, old) in candidates {
        let is_taken = renamed.values().any(|other| other.id == old.id);
        if !is_taken && !renamed.contains_key(name) {
            renamed.insert(name.clone(), old);
        }
    }
    renamed
}

fn similarity(store: &Store, old: &Service, new: &ServiceSpec) -> Option<Similarity> {
    let old_task = old.spec.task.as_ref()?;
    let new_task = new.task.as_ref()?;
    let old_container = old_task.container.as_ref()?;
    let new_container = new_task.container.as_ref()?;
    if !validate::has_same_mode(old, new)
        || pre_start::is_hook(&old.spec) != pre_start::is_hook(new)
        || repository(&old_container.image) != repository(&new_container.image)
    {
        return None;
    }

    let port = |port: &PortSpec| (port.published_port, port.protocol);
    let ports: BTreeSet<_> = old.published().map(|published| port(&published)).collect();
    let keeps_port =
        new.ports.iter().any(|other| other.published_port != 0 && ports.contains(&port(other)));
    let name = container_name(&old.spec);
    let keeps_name = name.is_some() && name == container_name(new);
    let writable: BTreeSet<_> = writable_sources(old_container).collect();

    if without_aliases(old_task) == without_aliases(new_task) {
        Some(Similarity::Task)
    } else if keeps_port || keeps_name {
        Some(Similarity::Claim)
    } else if writable_sources(new_container).any(|source| writable.contains(source)) {
        Some(Similarity::Files)
    } else {
        anonymous::written(store, old).next().map(|_| Similarity::AnonymousData)
    }
}

/// Returns the image name without its tag and digest.
fn repository(image: &str) -> &str {
    let name = image.split_once('@').map_or(image, |(name, _)| name);
    match name.rsplit_once(':') {
        // A colon before a slash introduces a registry port, not a tag.
        Some((name, tag)) if !tag.contains('/') => name,
        _ => name,
    }
}

/// Returns the task spec without its network aliases, which include the service name.
fn without_aliases(task: &TaskSpec) -> TaskSpec {
    let mut task = task.clone();
    task.networks.iter_mut().for_each(|attached| attached.aliases.clear());
    task
}

/// Returns the named volumes and host paths that the container mounts writable.
fn writable_sources(container: &ContainerSpec) -> impl Iterator<Item = &str> {
    let has_files = |mount: &&Mount| matches!(mount.r#type(), MountType::Volume | MountType::Bind);
    let mounts = container.mounts.iter().filter(|mount| !mount.read_only);
    let sources = mounts.filter(has_files).map(|mount| mount.source.as_str());
    sources.filter(|source| !source.is_empty())
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{StackSpec, UpdateState};

    use super::super::{deploy_stack, roll_back_service};
    use super::*;
    use crate::testing::{Cluster, declared, port, stack_spec};

    /// Builds a stack from (name, image, published port) tuples. Each service mounts a volume named
    /// after its image.
    fn stack(services: &[(&str, &str, u32)]) -> StackSpec {
        let names: Vec<&str> = services.iter().map(|(name, ..)| *name).collect();
        let mut spec = stack_spec("app", &names);
        for (name, image, published) in services {
            let service = declared(&mut spec, name);
            service.ports.extend((*published != 0).then(|| port(*published)));
            let task = service.task.get_or_insert_default();
            task.networks[0].aliases = vec![(*name).to_owned()];
            let container = task.container.get_or_insert_default();
            (*image).clone_into(&mut container.image);
            let source = repository(image).rsplit('/').next().unwrap_or_default().to_owned();
            container.mounts.push(Mount { source, ..Mount::default() });
        }
        spec
    }

    fn deploy(cluster: &mut Cluster, spec: &StackSpec) -> Vec<(String, String)> {
        let deployed = cluster.commit(|store, context, changes| {
            deploy_stack(store, spec.clone(), true, context, changes)
        });
        deployed.unwrap().renamed
    }

    #[test]
    fn renamed_service_keeps_identity() {
        let mut cluster = Cluster::default();
        let before =
            stack(&[("web", "site:1", 8080), ("db", "reg:5000/pg:16", 0), ("job", "x", 0)]);
        assert_eq!(deploy(&mut cluster, &before), []);
        let id = |cluster: &Cluster, name: &str| cluster.store.service_by_name(name).unwrap().id;
        let old = ["app_web", "app_db"].map(|name| id(&cluster, name));
        // `front` matches by port, `sql` matches by volume, and `y` matches nothing.
        let mut after =
            stack(&[("front", "site:2", 8080), ("sql", "reg:5000/pg:17", 0), ("y", "y", 0)]);
        let renamed = deploy(&mut cluster, &after);
        let names = |from: &str, to: &str| (from.to_owned(), to.to_owned());
        assert_eq!(renamed, [names("app_web", "app_front"), names("app_db", "app_sql")]);
        assert_eq!(["app_front", "app_sql"].map(|name| id(&cluster, name)), old);
        let front = cluster.store.service_by_name("app_front").unwrap();
        assert_eq!((&*front.short_name, front.spec_version), ("front", 2));
        assert_eq!(front.update.state(), UpdateState::Updating);
        assert!(cluster.store.service_by_name("app_web").is_none());
        assert!(cluster.store.service_by_name("app_job").unwrap().removing);

        // A rollback restores the old image but not the old name.
        let front = Arc::clone(front);
        let back = cluster.commit(|store, context, changes| {
            roll_back_service(store, &front, 0, Default::default(), context, changes)
        });
        back.unwrap();
        let front = cluster.store.service_by_name("app_front").unwrap();
        assert_eq!(front.task_spec().container.as_ref().unwrap().image, "site:1");
        assert_eq!(front.task_spec().networks[0].aliases, ["front"]);

        // An existing service is never a rename target.
        after.services.retain(|service| service.name != "sql");
        assert_eq!(deploy(&mut cluster, &after), []);
        assert!(cluster.store.service_by_name("app_sql").unwrap().removing);
    }

    #[test]
    fn picks_closest_match() {
        let mut cluster = Cluster::default();
        deploy(&mut cluster, &stack(&[("a", "x:1", 0), ("b", "x:1", 8080)]));
        let renamed = deploy(&mut cluster, &stack(&[("c", "x:2", 8080), ("d", "x:1", 0)]));
        let pairs: Vec<_> = renamed.iter().map(|(from, to)| format!("{from} {to}")).collect();
        assert_eq!(pairs, ["app_b app_c", "app_a app_d"]);
    }
}
