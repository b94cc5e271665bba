//! Warnings and notices that do not stop a deploy.

use std::fmt;

use crate::TreeError;

/// Receives each [`Event`] as it occurs.
pub type EventSink<'a> = &'a (dyn Fn(Event) + Sync);

/// A warning or notice for the user. `Display` formats it as one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A file that is mounted read-write is copied for each task, so writes do not persist.
    WritableCopy {
        /// The file's path.
        path: String,
    },
    /// A service is constrained to the node that has its mounted files.
    PinnedToNode {
        /// The service's full name.
        service: String,
        /// The node's name.
        node: String,
        /// The paths that cannot be copied to other nodes, each with the reason.
        paths: Vec<(String, TreeError)>,
    },
    /// A service moves away from an unavailable node that holds its data.
    DataLeftBehind {
        /// The service's full name.
        service: String,
        /// The source of the writable bind mount.
        path: String,
        /// The name of the node that holds the data.
        node: String,
    },
    /// No registry resolved an image's tag, so a service keeps its current digest.
    DigestKept {
        /// The service's full name.
        service: String,
        /// The image's name and tag.
        image: String,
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
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WritableCopy { path } => write!(
                f,
                "each task gets its own copy of {}, and changes are lost when the task stops; \
                 use :ro, a directory or a volume",
                path.as_str()
            ),
            Self::PinnedToNode { service: name, node, paths } => {
                let reasons: Vec<_> =
                    paths.iter().map(|(path, why)| format!("{path} {why}")).collect();
                write!(f, "{name} is pinned to node {node}: {}", reasons.join("; "))
            }
            Self::DataLeftBehind { service, path: source, node: name } => {
                write!(
                    f,
                    "warning: the data that {service} wrote to {source} remains on node {name}"
                )
            }
            Self::DigestKept { service, image: name } => write!(
                f,
                "warning: cannot resolve {name} in a registry; {service} keeps its current image"
            ),
            Self::ImageUnresolved { image: name, reason } => write!(
                f,
                "warning: {}; each node will resolve {name} itself, so nodes may run different \
                 versions",
                reason.as_str()
            ),
            Self::LocalImageKept { image } => write!(
                f,
                "using the {image} that was deployed from another node; build or pull it here to \
                 replace it"
            ),
            Self::ImageOnOtherNode { image, node, digest } => write!(
                f,
                "warning: {image} was built on node {node:?}, and other nodes cannot pull it by \
                 its tag; to use that image everywhere, run \"ctl pull {image}@{digest} && ctl tag \
                 {image}@{digest} {image}\" here and deploy again"
            ),
            Self::PullingPrivateImage { image } => write!(f, "pulling {image} with your login"),
            Self::PrivatePullFailed { image, reason } => write!(
                f,
                "warning: cannot pull {image} for the other nodes: {reason}; deploy again, or \
                 pass --with-registry-auth"
            ),
            Self::MissingCredentials { registry } => write!(
                f,
                "warning: no credentials to send for {registry}; log in with \"ctl login \
                 {registry}\""
            ),
        }
    }
}
