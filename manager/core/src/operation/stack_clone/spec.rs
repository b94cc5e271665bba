//! Converts the original's spec and source to what its files would give under the clone's name.

use std::collections::BTreeMap;
use std::path::Path;

use shoal_proto::spec::host_path::looks_like_file;
use shoal_proto::spec::pinning::is_system_path;
use shoal_proto::spec::volume;
use shoal_proto::v1::{CloneOrigin, MountType, StackSource, StackSpec};
use shoal_proto::volume::SINGLE_FILE;

use super::{CloneError, Original};
use crate::deploy::CloneNames;
use crate::rules::name::has_stack_prefix;
use crate::volume::mounts;

/// Maximum length of the part of a volume name that repeats a path's file name.
const MAX_SLUG_LEN: usize = 40;

/// Returns the spec to deploy. The deploy renames everything but the services.
pub(super) fn renamed(
    original: &Original<'_>,
    names: CloneNames<'_>,
) -> Result<StackSpec, CloneError> {
    let mut spec = original.revision.snapshot.clone();
    check_prefix(&spec, names.clone)?;

    names.clone.clone_into(&mut spec.name);
    let services = spec
        .services
        .iter_mut()
        .flat_map(|service| &mut service.spec)
        .map(|service| &mut service.name);
    services.chain(&mut spec.inactive).for_each(|name| *name = names.own(name));
    spec.project_secrets.clear();

    let mut paths = project_paths(original, names);
    let inherited = spec.clone_origin.take().unwrap_or_default().paths;
    paths.extend(inherited.into_iter().map(|(path, copy)| (path, names.own(&copy))));
    let stack = names.original.to_owned();
    let nodes = pinned_nodes(original, names, &paths);
    Ok(StackSpec {
        clone_origin: Some(CloneOrigin {
            stack,
            volumes: Vec::new(),
            paths,
            nodes,
            offline: true,
            preview: None,
        }),
        ..spec
    })
}

/// Checks that nothing that the original uses would be mistaken for the clone's own.
fn check_prefix(spec: &StackSpec, clone: &str) -> Result<(), CloneError> {
    let services = spec.services.iter().flat_map(|service| &service.spec);
    let sources = services
        .clone()
        .flat_map(|service| mounts::of_task(service.task()))
        .map(|mount| &mount.source);
    let networks = spec
        .networks
        .iter()
        .filter(|network| !network.external)
        .flat_map(|network| &network.spec)
        .map(|network| &network.name);

    let mut all = services.map(|service| &service.name).chain(sources).chain(networks);
    match all.find(|name| has_stack_prefix(name, clone)) {
        Some(name) => Err(CloneError::Prefix(name.clone(), clone.to_owned())),
        None => Ok(()),
    }
}

/// Chooses a volume for each outermost project path that the original writes to on a node.
fn project_paths(original: &Original<'_>, names: CloneNames<'_>) -> BTreeMap<String, String> {
    let mut written = BTreeMap::new();
    for service in original.services() {
        for mount in mounts::of_service(service).filter(|mount| mount.r#type() == MountType::Bind) {
            let mut delivered = original.revision.source.iter().flat_map(|source| &source.mounts);
            let delivered = delivered.find(|path| path.host_path == mount.source);
            let is_project = delivered.is_some() || !mount.node_id.is_empty();
            let is_file =
                delivered.map_or_else(|| looks_like_file(&mount.source), |path| path.is_file);

            // An empty volume can stand in for a directory, but not for a file.
            let has_data =
                || original.records(service, mount).iter().any(|record| original.has_data(record));
            let is_written =
                !mount.read_only && !mount.shared_storage && !is_system_path(&mount.source);
            if is_project && is_written && (!is_file || has_data()) {
                written.insert(Path::new(&mount.source), is_file);
            }
        }
    }

    let mut paths = BTreeMap::<String, String>::new();
    let mut counts = BTreeMap::<String, usize>::new();
    for (path, is_file) in written {
        if paths.keys().any(|root| path.starts_with(root)) {
            continue;
        }

        let file_name = path.file_name().unwrap_or_default().to_string_lossy();
        let mut slug = file_name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
        slug.truncate(MAX_SLUG_LEN);
        // Paths with the same file name are numbered.
        let occurrence = *counts.entry(slug.clone()).and_modify(|count| *count += 1).or_insert(1);
        let name = match occurrence {
            1 => format!("{}_path-{slug}", names.clone),
            count => format!("{}_path-{slug}.{count}", names.clone),
        };
        paths.insert(
            path.display().to_string(),
            if is_file { format!("{name}/{SINGLE_FILE}") } else { name },
        );
    }
    paths
}

/// Returns the node of each service that reads the original's data in place.
fn pinned_nodes(
    original: &Original<'_>,
    names: CloneNames<'_>,
    copied: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let pins = original.services().filter(|service| !service.is_global()).filter_map(|service| {
        let in_place = mounts::of_service(service).filter(|mount| match mount.r#type() {
            MountType::Bind => {
                !copied.keys().any(|root| Path::new(&mount.source).starts_with(root))
            }
            _ => mount
                .volume
                .iter()
                .flat_map(|own| volume::source(&own.options))
                .any(|source| !source.is_private()),
        });
        let mut records = in_place.flat_map(|mount| original.records(service, mount));
        let node = records.find_map(|record| record.node.filter(|_| record.slot.is_none()))?;
        Some((names.own(&service.spec.name), node.to_string()))
    });
    pins.collect()
}

/// Returns the source to store with the clone. Project paths keep their place on the node, because
/// the leader redirects them. A client would otherwise merge the original's data into the copies.
pub(super) fn source(original: &Original<'_>, names: CloneNames<'_>) -> Option<StackSource> {
    let old = original.revision.source.clone()?;
    let mut mounts = old.mounts;
    for mount in &mut mounts {
        mount.service = names.own(&mount.service);
        mount.volume = names.counterpart(&mount.volume).unwrap_or_default();
    }

    let payload_files = old.payload_files.into_iter().map(|(key, path)| {
        let own = key
            .split_once('/')
            .and_then(|(kind, name)| Some(format!("{kind}/{}", names.counterpart(name)?)));
        (own.unwrap_or(key), path)
    });

    // Every field is listed, so that a new field, such as an upstream to follow, is not inherited.
    Some(StackSource {
        project: old.project,
        mounted_files: old.mounted_files,
        file_variables: old.file_variables,
        directory: old.directory,
        payload_files: payload_files.collect(),
        mounts,
        builds: old.builds,
        uploaded: false,
        commit: old.commit,
        known_notices: Vec::new(),
        unless_stopped: Vec::new(),
        fixed_images: old.fixed_images,
    })
}
