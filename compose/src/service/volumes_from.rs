//! Converts `volumes_from:`, which inherits another service's mounts unless their targets are
//! already in use.

use shoal_proto::v1::{Mount, MountType, VolumesFrom};

use super::volume;
use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::stack::ProjectIndex;
use crate::syntax_tree::Node;

/// Maximum length of a `volumes_from` chain.
const MAX_DEPTH: usize = 50;

/// Adds inherited mounts that have a source to `mounts`. Returns the services whose anonymous and
/// image-declared volumes the node must also mount, since those exist per container.
pub(super) fn read(
    names: &ProjectIndex<'_>,
    service: &mut Section<'_>,
    mounts: &mut Vec<Mount>,
    log: &mut Log,
) -> Vec<VolumesFrom> {
    inherit_mounts(names, service, mounts, &[], log)
}

/// Implements [`read`] recursively. `chain` lists the services whose mounts are being collected.
fn inherit_mounts(
    names: &ProjectIndex<'_>,
    service: &mut Section<'_>,
    mounts: &mut Vec<Mount>,
    chain: &[&str],
    log: &mut Log,
) -> Vec<VolumesFrom> {
    let mut owners: Vec<VolumesFrom> = Vec::new();
    let path = service.key_path("volumes_from");
    for item in service.items("volumes_from") {
        let text = item.as_text().unwrap_or_default();
        let (name, read_only) = match text.rsplit_once(':') {
            Some((name, access @ ("ro" | "rw"))) => (name, access == "ro"),
            _ => (text, false),
        };
        if name.starts_with("container:") {
            let rule = "a standalone container may be on another node; use named volumes instead";
            log.error(item.location, format!("{path}: {text:?}: {rule}"));
            continue;
        }

        // The `depends_on` check has already reported missing required services.
        let Some(other) = names.service(name) else { continue };
        // The cycle has already been reported as a dependency cycle.
        if chain.contains(&name) {
            continue;
        }
        if chain.len() > MAX_DEPTH {
            log.error(
                item.location,
                format!("{path}: the volumes_from chain has more than {MAX_DEPTH} services"),
            );
            return owners;
        }

        // Every path to the service is traversed, and the number of paths can grow exponentially.
        let volumes = other.get("volumes").map_or(0, Node::weight);
        if log.charge(item.location, 1 + volumes).is_none() {
            return owners;
        }

        // Errors in the other service are deduplicated and reported at its own location.
        let mut other = Section::new(&format!("services.{name}"), other);
        let mut inherited = volume::read(names, &mut other, log);
        let transitive =
            inherit_mounts(names, &mut other, &mut inherited, &[chain, &[name]].concat(), log);
        let is_scheduled = names.is_scheduled(name);
        if is_scheduled && let Some(rule) = scheduled_job_error(&inherited) {
            log.error(item.location, format!("{path}: {text:?}: {rule}"));
        }

        add_mounts(mounts, inherited, read_only);
        let owner = VolumesFrom { service: names.qualified_name(name), read_only: false };
        // Do not make the service wait for a scheduled job's next run.
        let direct = if is_scheduled { None } else { Some(owner) };
        add_owners(&mut owners, direct.into_iter().chain(transitive), read_only);
    }
    owners
}

/// Adds the `inherited` mounts that can be shared and whose targets are still free.
fn add_mounts(mounts: &mut Vec<Mount>, inherited: Vec<Mount>, read_only: bool) {
    for mut mount in inherited {
        if is_shared(&mount) && mounts.iter().all(|other| other.target != mount.target) {
            mount.read_only |= read_only;
            // Do not populate an inherited volume from the image, even if it is empty.
            mount.no_copy = mount.r#type() == MountType::Volume;
            mounts.push(mount);
        }
    }
}

/// Adds the services of `new` that `owners` does not list yet.
fn add_owners(
    owners: &mut Vec<VolumesFrom>,
    new: impl Iterator<Item = VolumesFrom>,
    read_only: bool,
) {
    for mut owner in new {
        owner.read_only |= read_only;
        if owners.iter().all(|other| other.service != owner.service) {
            owners.push(owner);
        }
    }
}

/// Returns whether a mount can be inherited by copying its spec. A tmpfs is private to its
/// container, as in Docker, and anonymous volumes are resolved by the node.
fn is_shared(mount: &Mount) -> bool {
    !mount.source.is_empty() && mount.r#type() != MountType::Tmpfs
}

/// Returns an error message if a scheduled job has an anonymous volume, which changes on every run,
/// or has no mounts to inherit.
fn scheduled_job_error(inherited: &[Mount]) -> Option<String> {
    let is_anonymous =
        |mount: &&Mount| mount.source.is_empty() && mount.r#type() == MountType::Volume;
    let rule = "a scheduled job gets new anonymous volumes on every run";
    match inherited.iter().find(is_anonymous) {
        Some(mount) => Some(format!("{rule}; use a named volume at {}", mount.target)),
        None if inherited.iter().any(is_shared) => None,
        None => Some(format!("{rule}, and this job has no other mounts to inherit")),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::ErrorKind;

    use crate::{LoadOptions, SourceFile, load_stack};

    /// Returns the `volumes_from` services and the mount targets of the `web` service.
    fn shared(schedule: &str) -> (Vec<String>, Vec<String>) {
        let text = format!(
            "services:\n  web: {{image: a, volumes_from: [report]}}\n  report:\n    image: a\n    \
             volumes: ['pages:/pages']\n    {schedule}\nvolumes: {{pages: {{}}}}\n"
        );
        let options = LoadOptions {
            project_name: None,
            default_name: "shop",
            working_dir: "/srv/shop",
            environment: &BTreeMap::new(),
            profiles: &[],
        };
        let none = |_: &str| Err(ErrorKind::NotFound.into());
        let stack = load_stack(vec![SourceFile::new("compose.yml", text)], &options, &none);
        let services = stack.unwrap_or_else(|errors| panic!("{errors}")).spec.services;
        let web = services.into_iter().find(|service| service.name == "web").unwrap();
        let task = web.spec.unwrap().task.unwrap();
        let mounts = task.container.unwrap().mounts.into_iter().map(|mount| mount.target);
        (task.volumes_from.into_iter().map(|from| from.service).collect(), mounts.collect())
    }

    #[test]
    fn inherits_named_volumes_of_scheduled_job_without_waiting() {
        let pages = vec!["/pages".to_owned()];
        assert_eq!(shared("restart: always"), (vec!["shop_report".to_owned()], pages.clone()));
        assert_eq!(shared("x-shoal-schedule: '@daily'"), (Vec::new(), pages));
    }
}
