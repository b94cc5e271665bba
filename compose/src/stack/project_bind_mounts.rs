//! Finds bind mounts of project files. These files exist only on the machine that has the compose
//! file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use shoal_proto::v1::{MountType, StackService};

use crate::Project;
use crate::diagnostic::{Diagnostic, Log};
use crate::syntax_tree::{Node, Origin};

/// A bind-mounted project file or directory. The caller must inspect it and make it available to
/// the service's tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectPath {
    /// Index into the stack spec's services.
    pub service: usize,
    /// Mount target in the container.
    pub target: String,
    /// Absolute source path.
    pub path: String,
    /// Whether tasks must mount the path itself, never a copy (`x-shoal-live`).
    pub live: bool,
    /// Location of the mount source in the compose file.
    location: Diagnostic,
}

impl ProjectPath {
    /// Creates a diagnostic that points at the mount source.
    #[must_use]
    pub fn diagnostic(&self, rule: impl Display) -> Diagnostic {
        let message = format!("{}: {rule}", self.location.message);
        Diagnostic { message, ..self.location.clone() }
    }
}

pub(crate) fn writable_paths(project: &Project) -> Vec<(String, String)> {
    let path = |mount: &Node| {
        let source = mount.text_of("source")?;
        if mount.text_of("type")? == "bind" {
            return Some(source.to_owned());
        }
        let options = project.root.get("volumes")?.get(source)?.get("driver_opts")?;
        let mut flags = options.text_of("o").unwrap_or_default().split(',');
        let upper = flags.find_map(|flag| flag.trim().strip_prefix("upperdir="));
        // Bind options have several spellings, so include every device. One that is not a bind
        // source matches no directory.
        upper.or(options.text_of("device")).map(str::to_owned)
    };
    let with_subpath = |mount: &Node| {
        let subpath = mount.get("volume").and_then(|volume| volume.text_of("subpath"));
        let subpath = path(mount).zip(subpath).map(|(path, subpath)| format!("{path}/{subpath}"));
        path(mount).into_iter().chain(subpath)
    };
    let is_writable = |mount: &&Node| {
        let below = mount.get("bind").and_then(|bind| bind.text_of("recursive"));
        !mount.is_true("read_only") || below == Some("writable")
    };
    let mut paths = Vec::new();
    for (key, service) in project.services().chain(&project.inactive) {
        let mounts = service.get("volumes").map(Node::as_list).unwrap_or_default().iter();
        paths.extend(
            mounts.filter(is_writable).flat_map(with_subpath).map(|path| (path, key.name.clone())),
        );
    }
    paths
}

pub(super) fn read(project: &Project, services: &[StackService], log: &Log) -> Vec<ProjectPath> {
    let mut paths = Vec::new();
    let nodes: BTreeMap<&str, &Node> =
        project.services().map(|(key, node)| (key.name.as_str(), node)).collect();
    for (index, service) in services.iter().enumerate() {
        let volumes = nodes.get(service.name.as_str()).and_then(|node| node.get("volumes"));
        let mounts = volumes.map(Node::as_list).unwrap_or_default().iter();
        paths.extend(mounts.filter_map(|mount| {
            let source = mount.get("source").filter(|source| source.origin == Origin::Project)?;
            let message = format!("services.{}.volumes", service.name);
            Some(ProjectPath {
                service: index,
                target: mount.text_of("target")?.to_owned(),
                path: source.as_text()?.to_owned(),
                live: mount.is_true("x-shoal-live"),
                location: log.diagnostic(source.location, message),
            })
        }));
    }
    paths.extend(inherited_paths(&paths, services));
    paths
}

/// Returns the project mounts that services inherit through `volumes_from`.
fn inherited_paths(paths: &[ProjectPath], services: &[StackService]) -> Vec<ProjectPath> {
    let by_path: BTreeMap<&str, &ProjectPath> =
        paths.iter().map(|path| (path.path.as_str(), path)).collect();
    let own: BTreeSet<(usize, &str)> =
        paths.iter().map(|path| (path.service, path.target.as_str())).collect();
    let mut inherited = Vec::new();
    for (index, service) in services.iter().enumerate() {
        let task = service.spec.iter().flat_map(|spec| &spec.task);
        let mounts = task.flat_map(|task| &task.container).flat_map(|container| &container.mounts);
        let binds = mounts.filter(|mount| mount.r#type() == MountType::Bind);
        for mount in binds.filter(|mount| !own.contains(&(index, mount.target.as_str()))) {
            let path = by_path.get(mount.source.as_str()).map(|path| (*path).clone());
            let target = mount.target.clone();
            inherited.extend(path.map(|path| ProjectPath { service: index, target, ..path }));
        }
    }
    inherited
}
