//! `volumes_from:`: what other services mount is mounted at the same places, unless there is something.

use shoal_proto::v1::{Mount, MountType, VolumesFrom};

use super::volume;
use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::stack::Names;
use crate::tree::Node;

/// Services that take over what others take over are followed so far.
const MAX_DEPTH: usize = 50;

/// Adds what has a name to the service's own mounts. Volumes without one are of each container, as are those that only
/// its image declares: who has them is returned, for the node to mount them.
pub(super) fn read(
    names: &Names<'_>,
    service: &mut Section<'_>,
    mounts: &mut Vec<Mount>,
    log: &mut Log,
) -> Vec<VolumesFrom> {
    of_others(names, service, mounts, &[], log)
}

fn of_others(
    names: &Names<'_>,
    service: &mut Section<'_>,
    mounts: &mut Vec<Mount>,
    trail: &[&str],
    log: &mut Log,
) -> Vec<VolumesFrom> {
    let mut owners: Vec<VolumesFrom> = Vec::new();
    let path = service.at("volumes_from");
    for item in service.items("volumes_from") {
        let text = item.as_text().unwrap_or_default();
        let (name, access) = match text.rsplit_once(':') {
            Some((name, access @ ("ro" | "rw"))) => (name, access),
            _ => (text, ""),
        };
        if name.starts_with("container:") {
            let rule = "a container of no service may be on another node; name the volumes";
            log.error(item.place, format!("{path}: {text:?}: {rule}"));
            continue;
        }
        // Whether it may be missing was for `depends_on` to say.
        let Some(other) = names.service(name) else { continue };
        // A circle has been refused as one of dependencies.
        if trail.contains(&name) {
            continue;
        }
        if trail.len() > MAX_DEPTH {
            log.error(item.place, format!("{path}: more than {MAX_DEPTH} services on the way"));
            return owners;
        }
        // All ways to it are gone, of which a few services can have a great many.
        let volumes = other.get("volumes").map_or(0, Node::weight);
        if log.admit(item.place, 1 + volumes).is_none() {
            return owners;
        }
        // What is wrong with it is told once, where it stands.
        let mut other = Section::of(&format!("services.{name}"), other);
        let mut theirs = volume::read(names, &mut other, log);
        let further = of_others(names, &mut other, &mut theirs, &[trail, &[name]].concat(), log);
        let is_scheduled = names.is_scheduled(name);
        if let Some(rule) = passing(&theirs).filter(|_| is_scheduled) {
            log.error(item.place, format!("{path}: {text:?}: {rule}"));
        }
        for mut mount in theirs {
            if is_shared(&mount) && mounts.iter().all(|one| one.target != mount.target) {
                mount.read_only |= access == "ro";
                // It is as the other has it, also when that is empty.
                mount.no_copy = mount.r#type() == MountType::Volume;
                mounts.push(mount);
            }
        }
        let own = VolumesFrom { service: names.full(name), read_only: false };
        // Nobody waits until it is due.
        let own = (!is_scheduled).then_some(own);
        for mut owner in own.into_iter().chain(further) {
            owner.read_only |= access == "ro";
            if owners.iter().all(|one| one.service != owner.service) {
                owners.push(owner);
            }
        }
    }
    owners
}

/// A tmpfs is each container's own, as in Docker; and so is a volume without a name until its node says whose it is.
fn is_shared(mount: &Mount) -> bool {
    !mount.source.is_empty() && mount.r#type() != MountType::Tmpfs
}

/// What a job with a schedule mounts and nobody else can have: each of its runs has another.
fn passing(theirs: &[Mount]) -> Option<String> {
    let is_unnamed =
        |mount: &&Mount| mount.source.is_empty() && mount.r#type() == MountType::Volume;
    let rule = "a job with a schedule has other volumes without a name in each run";
    match theirs.iter().find(is_unnamed) {
        Some(mount) => Some(format!("{rule}; name the one at {}", mount.target)),
        None if theirs.iter().any(is_shared) => None,
        None => Some(format!("{rule}, and mounts nothing else")),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::ErrorKind;

    use crate::{LoadOptions, SourceFile, load_stack};

    /// The services whose own volumes web has, and where it mounts some with a name.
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
    fn of_a_job_with_a_schedule_others_have_what_has_a_name_and_wait_for_no_run() {
        let pages = vec!["/pages".to_owned()];
        assert_eq!(shared("restart: always"), (vec!["shop_report".to_owned()], pages.clone()));
        assert_eq!(shared("x-shoal-schedule: '@daily'"), (Vec::new(), pages));
    }
}
