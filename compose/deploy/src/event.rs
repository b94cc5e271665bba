//! Warnings and notices that do not stop a deploy.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Receives each [`Event`] as it occurs.
pub type EventSink<'a> = &'a (dyn Fn(Event) + Sync);

/// A warning or notice for the user. `Display` formats it as one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// Lists all mounts to which one notice applies.
    Mounts {
        /// The statement about the mounts.
        notice: MountNotice,
        /// The full names of the services, by a description of the volume or path that they mount.
        sources: BTreeMap<String, BTreeSet<String>>,
    },
    /// A project directory was deleted while no service mounted it.
    PathDeleted {
        /// The absolute path.
        path: String,
    },
    /// A read-only path is not in a commit, so tasks get an empty directory.
    PathEmpty {
        /// The absolute path.
        path: String,
    },
    /// A stored path was deleted from a copy of the project, but is still mounted.
    PathOmitted {
        /// The absolute path.
        path: String,
    },
    /// Changes to a path in a volume can be neither detected nor delivered.
    PathUntracked {
        /// The absolute path.
        path: String,
        /// The cause.
        reason: String,
    },
    /// Tasks will write changed project files to a volume.
    FilesChanged {
        /// The list of files.
        files: String,
        /// The volume's name.
        volume: String,
    },
    /// Tasks will delete files from a volume, or overwrite a task's changes.
    FilesDiscarded {
        /// The list of files.
        files: String,
        /// The volume's name.
        volume: String,
    },
    /// The changed files of a project path are being added to its image.
    StoringFiles {
        /// The absolute path.
        path: String,
        /// The size of the contents that the cluster lacks.
        bytes: u64,
    },
    /// A commit's directory is mounted from a checkout on a node, and no earlier sync has recorded which
    /// of its files are committed.
    DeletionsUnchecked {
        /// The absolute project path.
        path: String,
        /// The path on the node.
        host_path: String,
    },
    /// A project path is being copied into a new volume.
    Seeding {
        /// The absolute path.
        path: String,
        /// The volume's name.
        volume: String,
    },
    /// A node did not report whether the mounts of its tasks have changed.
    MountsUnchecked {
        /// The node's name.
        node: String,
    },
    /// No registry resolved an image's tag, so a service keeps its current digest.
    DigestKept {
        /// The service's full name.
        service: String,
        /// The image's name and tag.
        image: String,
    },
    /// A tag has moved, but services keep their deployed image.
    ImageKept {
        /// The image's name and tag.
        image: String,
        /// The services' full names.
        services: Vec<String>,
        /// Why they keep the image.
        reason: KeepReason,
    },
    /// A tag could not be resolved, so its services keep their digests.
    TagUnchecked {
        /// The image's name and tag.
        image: String,
        /// The agent's error message.
        reason: String,
    },
    /// An image's tag could not be resolved to a digest.
    ImageUnresolved {
        /// The image's name and tag.
        image: String,
        /// The agent's error message.
        reason: String,
    },
    /// A tag resolved to an image that was created on another node, without a registry.
    LocalImageKept {
        /// The image's name and tag.
        image: String,
    },
    /// A service gets an image that another stack has built.
    OtherStacksBuild {
        /// The image's name and tag.
        image: String,
        /// The name of the other stack.
        builder: String,
    },
    /// A stack keeps its own build, although the tag has since been built for a stack that is not deployed.
    NewerBuildUnused {
        /// The image's name and tag.
        image: String,
        /// The name of the stack that is deployed.
        stack: String,
        /// The name of the other stack.
        builder: String,
    },
    /// Another node has built an image that could not be resolved.
    ImageOnOtherNode {
        /// The image's name and tag.
        image: String,
        /// The node's name.
        node: String,
        /// The digest that the node reports.
        digest: String,
    },
    /// The connected node is pulling an image that only the user's credentials give access to.
    PullingPrivateImage {
        /// The image's name and tag.
        image: String,
    },
    /// The connected node could not pull such an image.
    PrivatePullFailed {
        /// The image's name and tag.
        image: String,
        /// The agent's error message.
        reason: String,
    },
    /// Credentials were to be sent with the stack, but the user has none for a registry.
    MissingCredentials {
        /// The registry's host name.
        registry: String,
    },
    /// The deploy had to wait for another operation.
    Waited {
        /// The leader's message, which names the operation.
        message: String,
    },
}

/// Why a service does not take the new image of its tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeepReason {
    /// The stack keeps data in a `VOLUME` of the image.
    Data,
    /// The service has `pull_policy: missing`.
    PullPolicy,
    /// The service has `x-shoal-image-update`, which decides when to update it.
    UpdatePolicy,
}

impl KeepReason {
    /// Returns the reason, and the command that gives `services` the new `image`.
    fn explain(self, image: &str, services: &[String]) -> String {
        let service = if let [service] = services { service } else { "SERVICE" };
        let commands = format!(
            "update such images when you deploy (--resolve-image always), or change the service's \
             image (\"ctl service update --image {image} {service}\")"
        );
        match self {
            Self::Data => format!("because it could convert the data; to apply it, {commands}"),
            Self::PullPolicy => {
                format!("because of \"pull_policy: missing\"; to apply it, {commands}")
            }
            Self::UpdatePolicy => format!(
                "because x-shoal-image-update decides that; you can update the image now (\"ctl \
                 image updates apply {service}\")"
            ),
        }
    }
}

/// A statement about a group of mounts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum MountNotice {
    /// Project paths keep their services on the deploying node.
    PinnedToNode {
        /// The node's name.
        node: String,
    },
    /// Volumes and host paths keep their services on the node where they first run.
    PinnedToData,
    /// Project paths are copied.
    Copied,
    /// Project paths are copied from a node, which also delivers their later changes.
    Followed,
    /// Writable project paths are stored in volumes.
    InVolume,
    /// Large read-only project paths are copied to volumes, which pin their services.
    CopiedToVolume,
    /// Project paths stay on the node that first deployed them.
    KeptOnNode,
    /// Each node has its own directory at a project path.
    PerNode,
    /// Sources were replaced on the host, so their services are updated.
    Replaced,
}

impl MountNotice {
    /// Returns the statement about the mounts in `list`.
    pub(crate) fn describe(&self, list: &str) -> String {
        match self {
            Self::PinnedToNode { node } => format!("Pinned to node {node}: {list}"),
            Self::PinnedToData => format!("Pinned to the node that has the data: {list}"),
            Self::Copied => format!("Copied to the nodes: {list}; changes need another deploy"),
            Self::Followed => format!("Copied to the nodes: {list}"),
            Self::InVolume => format!("Stored in the cluster: {list}"),
            Self::CopiedToVolume => format!("Too large for all nodes, so copied to one: {list}"),
            Self::KeptOnNode => {
                format!("Using the existing data on its node instead of the local files: {list}")
            }
            Self::PerNode => format!("Separate on each node, and not copied: {list}"),
            Self::Replaced => format!("Replaced on the host, so tasks restart: {list}"),
        }
    }
}

impl Event {
    /// Returns whether the event needs the user's attention, unlike a routine note.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        !matches!(
            self,
            Self::Mounts { .. }
                | Self::Seeding { .. }
                | Self::StoringFiles { .. }
                | Self::FilesChanged { .. }
                | Self::ImageKept { .. }
                | Self::LocalImageKept { .. }
                | Self::OtherStacksBuild { .. }
                | Self::Waited { .. }
                | Self::PullingPrivateImage { .. }
        )
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_warning() && !matches!(self, Self::NewerBuildUnused { .. }) {
            f.write_str("warning: ")?;
        }
        EventText(self).fmt(f)
    }
}

/// Displays an event without the label of a warning.
pub(crate) struct EventText<'a>(pub(crate) &'a Event);

impl fmt::Display for EventText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.write_text(f)
    }
}

impl Event {
    fn write_text(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mounts { notice, sources } => {
                let entries: Vec<String> = sources
                    .iter()
                    .map(|(source, services)| {
                        format!(
                            "{source} ({})",
                            Vec::from_iter(services.iter().cloned()).join(", ")
                        )
                    })
                    .collect();
                f.write_str(&notice.describe(&entries.join(", ")))
            }
            Self::PathDeleted { path } => {
                write!(f, "{path} no longer exists and will be created empty")
            }
            Self::PathEmpty { path } => write!(
                f,
                "{path} is not in the repository, so it is mounted as an empty directory; \
                 to fill it, commit files or store them with the source (--secret-file PATH=FILE)"
            ),
            Self::PathOmitted { path } => write!(
                f,
                "{path} is mounted but not in the project, so it keeps its deployed files"
            ),
            Self::PathUntracked { path, reason } => write!(
                f,
                "cannot deliver changes to {path}: {reason}; add \":ro\" to the mount if \
                 services only read it"
            ),
            Self::DeletionsUnchecked { path, host_path } => write!(
                f,
                "{host_path} on its node may still have files that were deleted from \
                 {path} before this commit; update that checkout, or add \":ro\" to the mount if \
                 services only read it"
            ),
            Self::FilesChanged { files, volume } => {
                write!(f, "Changed files for volume {volume}: {files}")
            }
            Self::FilesDiscarded { files, volume } => {
                write!(f, "the deploy discards the copy of {files} in volume {volume}")
            }
            Self::StoringFiles { path, bytes } => {
                write!(f, "Storing the changes to {path} ({} kB)", bytes.div_ceil(1000))
            }
            Self::Seeding { path, volume } => write!(f, "Copying {path} to volume {volume}"),
            Self::MountsUnchecked { node } => write!(
                f,
                "cannot check node {node} for replaced or modified mounts; deploy again \
                 when it responds"
            ),
            Self::DigestKept { service, image: name } => {
                write!(f, "cannot resolve {name} in a registry; {service} keeps its current image")
            }
            Self::ImageKept { image, services, reason } => write!(
                f,
                "The new image of {image} is not applied to {}, {}",
                services.join(", "),
                reason.explain(image, services)
            ),
            Self::TagUnchecked { image, reason } => {
                write!(f, "{reason}; the services of {image} keep their current image")
            }
            Self::ImageUnresolved { image: name, reason } => write!(
                f,
                "{}; each node will resolve {name} itself, so nodes may run different \
                 versions",
                reason.as_str()
            ),
            Self::LocalImageKept { image } => write!(
                f,
                "using the {image} that was deployed from another node; build or pull it here to \
                 replace it"
            ),
            Self::OtherStacksBuild { image, builder } => {
                write!(f, "Using {image} as it was built for stack {builder}")
            }
            Self::NewerBuildUnused { image, stack, builder } => write!(
                f,
                "stack {stack} keeps its own build of {image}, and not the newer one for stack \
                 {builder}; to build for it, run \"ctl stack build -p {stack}\""
            ),
            Self::ImageOnOtherNode { image, node, digest } => write!(
                f,
                "{image} was built on node {node:?}, and other nodes cannot pull it by \
                 its tag; to use that image everywhere, run \"ctl pull {image}@{digest} && ctl tag \
                 {image}@{digest} {image}\" here and deploy again"
            ),
            Self::Waited { message } => write!(f, "The deploy was delayed: {message}"),
            Self::PullingPrivateImage { image } => write!(f, "pulling {image} with your login"),
            Self::PrivatePullFailed { image, reason } => write!(
                f,
                "cannot pull {image} for the other nodes: {reason}; deploy again, or give the \
                 cluster a registry login (--with-registry-auth)"
            ),
            Self::MissingCredentials { registry } => write!(
                f,
                "no credentials to send for {registry}; log in with \"ctl login \
                 {registry}\""
            ),
        }
    }
}
