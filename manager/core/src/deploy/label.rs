//! Adds the labels that Docker tools use to find a stack's objects, as `docker stack deploy` and
//! `docker compose` do.

use std::collections::BTreeSet;

pub use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1::{Mount, PayloadKind, StackSpec};

/// The labels that every object of a stack has.
pub(crate) const STACK_LABELS: [&str; 2] = [STACK_LABEL, "com.docker.compose.project"];

/// Labels every object that the stack creates with the stack name. External objects are left
/// unchanged.
pub(super) fn with_stack(mut stack: StackSpec) -> StackSpec {
    let name = stack.name.clone();
    let stack_labels = || STACK_LABELS.map(|label| (label.to_owned(), name.clone()));

    let networks = stack.networks.iter_mut().filter(|network| !network.external);
    networks
        .filter_map(|network| network.spec.as_mut())
        .for_each(|spec| spec.labels.extend(stack_labels()));

    let payloads = stack.payloads.iter_mut().filter(|payload| !payload.external);
    // Docker tools do not know project files, so they are not labeled.
    let payloads = payloads.filter_map(|payload| payload.spec.as_mut());
    payloads
        .filter(|spec| spec.kind() != PayloadKind::Files)
        .for_each(|spec| spec.labels.extend(stack_labels()));

    let mut volumes = BTreeSet::new();
    for volume in stack.volumes.iter_mut().filter(|volume| !volume.external) {
        volumes.insert(volume.name.clone());
        volume.options.iter_mut().for_each(|options| options.labels.extend(stack_labels()));
    }

    for spec in stack.services.iter_mut().filter_map(|service| service.spec.as_mut()) {
        spec.labels.extend(stack_labels());
        let container = spec.task.as_mut().and_then(|task| task.container.as_mut());
        let Some(container) = container else { continue };
        container.labels.extend(stack_labels());

        // Nodes create volumes from the options in the mounts.
        let is_own = |mount: &&mut Mount| volumes.contains(&mount.source);
        let mounts = container.mounts.iter_mut().filter(is_own);
        let options = mounts.filter_map(|mount| mount.volume.as_mut());
        options.for_each(|options| options.labels.extend(stack_labels()));
    }
    stack
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{StackVolume, VolumeOptions};

    use super::*;
    use crate::testing::{declared, stack_spec};

    fn has<'a>(labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> bool {
        let is_stack_label = |(label, name): &(&String, &String)| {
            STACK_LABELS.contains(&label.as_str()) && *name == "app"
        };
        labels.into_iter().filter(is_stack_label).count() == STACK_LABELS.len()
    }

    #[test]
    fn labels_all_objects_owned_by_stack() {
        let mut spec = stack_spec("app", &["web"]);
        spec.networks.push(spec.networks[0].clone());
        spec.networks[1].external = true;
        let volume = Some(VolumeOptions::default());
        spec.volumes = vec![StackVolume {
            name: "app_data".to_owned(),
            options: volume.clone(),
            ..StackVolume::default()
        }];
        let mount = |source: &str| Mount {
            source: source.to_owned(),
            volume: volume.clone(),
            ..Mount::default()
        };
        let task = declared(&mut spec, "web").task.get_or_insert_default();
        task.container.get_or_insert_default().mounts = vec![mount("app_data"), mount("other")];
        let mut spec = with_stack(spec);
        let networks =
            spec.networks.iter().map(|network| has(&network.spec.as_ref().unwrap().labels));
        assert_eq!(networks.collect::<Vec<_>>(), [true, false]);
        let service = declared(&mut spec, "web");
        let container = service.task.as_ref().unwrap().container.as_ref().unwrap();
        assert!(has(&service.labels) && has(&container.labels));
        let mounts =
            container.mounts.iter().map(|mount| has(&mount.volume.as_ref().unwrap().labels));
        assert_eq!(mounts.collect::<Vec<_>>(), [true, false]);
    }
}
