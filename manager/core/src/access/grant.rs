//! Grants: the exceptions that an admin makes to a deployer's limits.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use shoal_proto::ByteSize;
use shoal_proto::api::grant::DOCKER_SOCKET;
pub(super) use shoal_proto::text::wildcard::matches;

use crate::rules::placement::Constraint;

/// The type of resource that a grant opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantKind {
    /// Every setting that gives access to a host. Equivalent to root.
    Host,
    /// Bind mounts of exactly one host path.
    Bind,
    /// Mounts of the Docker socket. Only a Git source can have it, and no other grant includes it.
    DockerSocket,
    /// Access to the cloud provider's metadata service, and thereby to the nodes' credentials.
    CloudMetadata,
    /// An added Linux capability.
    Capability,
    /// A fixed subnet, for which the hosts get a route.
    Subnet,
    /// A network outside the deployer's stacks.
    Network,
    /// A volume outside the deployer's stacks.
    Volume,
    /// A secret outside the deployer's stacks.
    Secret,
    /// A config outside the deployer's stacks.
    Config,
    /// The tags of an image repository.
    Image,
    /// The path of a repository that a Git source may read as a submodule with its credentials.
    Submodule,
    /// The location of a backup repository.
    Backup,
    /// The address of a log collector.
    Log,
    /// A range of published ports, for every protocol, mode and address.
    Port,
    /// Host names of the HTTP ingress.
    Domain,
    /// A port of a service that routes may use for forward authentication.
    Auth,
    /// The quota for the size of a deployer's data in the cluster state.
    QuotaSize,
    /// The quota for the number of a deployer's objects.
    QuotaObjects,
    /// The quota for the number of a deployer's tasks.
    QuotaTasks,
    /// The quota for the total size of a deployer's mirrored volumes.
    QuotaMirror,
    /// A placement constraint for the deployer's tasks and builds. It limits instead of allowing.
    Constraint,
}

const KINDS: [(GrantKind, &str); 22] = [
    (GrantKind::Host, "host"),
    (GrantKind::Bind, "bind"),
    (GrantKind::DockerSocket, DOCKER_SOCKET),
    (GrantKind::CloudMetadata, "cloud-metadata"),
    (GrantKind::Capability, "capability"),
    (GrantKind::Subnet, "subnet"),
    (GrantKind::Network, "network"),
    (GrantKind::Volume, "volume"),
    (GrantKind::Secret, "secret"),
    (GrantKind::Config, "config"),
    (GrantKind::Image, "image"),
    (GrantKind::Submodule, "submodule"),
    (GrantKind::Backup, "backup"),
    (GrantKind::Log, "log"),
    (GrantKind::Port, "port"),
    (GrantKind::Domain, "domain"),
    (GrantKind::Auth, "auth"),
    (GrantKind::QuotaSize, "quota-size"),
    (GrantKind::QuotaObjects, "quota-objects"),
    (GrantKind::QuotaTasks, "quota-tasks"),
    (GrantKind::QuotaMirror, "quota-mirror"),
    (GrantKind::Constraint, "constraint"),
];

/// The pattern that limits [`GrantKind::DockerSocket`] to `x-shoal-docker-socket: viewer`.
pub(super) const VIEWER_SOCKET: &str = "viewer";

/// A grant, written as `host`, `cloud-metadata`, `docker-socket` or `KIND=PATTERN`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    pub(super) kind: GrantKind,
    pub(super) pattern: String,
}

/// A malformed grant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum GrantError {
    #[error(
        "invalid grant {0:?}: expected host or KIND=PATTERN; valid kinds: {kinds}",
        kinds = KINDS.map(|(_, name)| name)[1..].join(", ")
    )]
    Syntax(String),
    #[error(
        "invalid grant {0:?}: expected an absolute path without \"*\", because a symlink below a \
         mounted directory can point anywhere"
    )]
    Path(String),
    #[error("invalid grant {text:?}: expected {expected}")]
    Value { text: String, expected: &'static str },
}

impl Grant {
    /// Returns whether `text` is a grant for the Docker socket.
    pub(crate) fn is_for_docker_socket(text: &str) -> bool {
        text.parse::<Self>().is_ok_and(|grant| grant.kind == GrantKind::DockerSocket)
    }

    /// Returns the ports that the grant allows. With `host`, a container can bind any port anyway.
    pub(super) fn ports(&self) -> Option<RangeInclusive<u32>> {
        let range = match self.kind {
            GrantKind::Host => "1-65535",
            GrantKind::Port => &self.pattern,
            _ => return None,
        };
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last) = (first.parse::<u16>().ok()?, last.parse::<u16>().ok()?);
        (1..=last).contains(&first).then(|| first.into()..=last.into())
    }

    /// Returns the limit that a quota grant sets.
    pub(super) fn quota(&self) -> Option<u64> {
        match self.kind {
            GrantKind::QuotaSize | GrantKind::QuotaMirror => {
                self.pattern.parse::<ByteSize>().ok().map(|size| size.0)
            }
            _ => self.pattern.parse().ok(),
        }
    }

    /// Describes the valid values if the grant has another value.
    fn expected_value(&self) -> Option<&'static str> {
        use GrantKind::{Auth, Domain, Port, QuotaMirror, QuotaObjects, QuotaSize, QuotaTasks};
        let is_label = |label: &str| {
            !label.is_empty()
                && label.chars().all(|c| c.is_ascii_alphanumeric() || "-*".contains(c))
        };

        let (is_valid, expected) = match self.kind {
            Port => (self.ports().is_some(), "a port or a range, such as port=8000-8099"),
            Domain => (
                self.pattern.split('.').all(is_label),
                "a host name in which \"*\" matches any text, such as domain=*.example.com",
            ),
            Auth => (
                self.pattern.ends_with('*')
                    || self.pattern.split_once(':').is_some_and(|(name, port)| {
                        name.contains(['.', '*']) && port.parse::<u16>().is_ok()
                    }),
                "SERVICE.STACK:PORT, such as auth=authelia.sso:9091",
            ),
            GrantKind::DockerSocket => (
                matches!(self.pattern.as_str(), "" | VIEWER_SOCKET),
                "docker-socket or docker-socket=viewer",
            ),
            GrantKind::Submodule => (
                !self.pattern.contains([':', '@']),
                "a repository's path without the server, such as submodule=acme/theme",
            ),
            QuotaSize => (self.quota().is_some(), "a size, such as quota-size=200MiB"),
            QuotaMirror => (self.quota().is_some(), "a size, such as quota-mirror=50GiB"),
            QuotaObjects | QuotaTasks => (self.quota().is_some(), "a number"),
            GrantKind::Constraint => (
                self.pattern.parse::<Constraint>().is_ok(),
                "a placement constraint, such as constraint=node.role==worker",
            ),
            _ => return None,
        };
        (!is_valid).then_some(expected)
    }

    /// Returns whether this grant allows everything that the grant `other` allows. To authorize the
    /// use of one resource, call [`Self::covers`].
    pub(super) fn includes(&self, other: &Self) -> bool {
        use GrantKind::{Capability, Port, QuotaMirror, QuotaObjects, QuotaSize, QuotaTasks};
        match other.kind {
            Port => self.ports().zip(other.ports()).is_some_and(|(own, other)| {
                own.contains(other.start()) && own.contains(other.end())
            }),
            QuotaSize | QuotaObjects | QuotaTasks | QuotaMirror => {
                self.kind == other.kind && self.quota() >= other.quota()
            }
            Capability => self.covers(Capability, &capability_name(&other.pattern)),
            kind => self == other || self.covers(kind, &other.pattern),
        }
    }

    /// Returns whether this grant authorizes the use of the resource `value`, such as a host path
    /// or a volume name. This is the authorization check; [`Self::includes`] compares two grants.
    ///
    /// Ports and quotas are not patterns: check them with [`Self::ports`] and [`Self::quota`].
    pub(super) fn covers(&self, kind: GrantKind, value: &str) -> bool {
        use GrantKind::{Backup, Bind, Capability, CloudMetadata, Domain, Host, Log, Subnet};
        match self.kind {
            Host => matches!(kind, Host | Bind | Capability | CloudMetadata | Subnet),
            granted if granted != kind => false,
            GrantKind::DockerSocket => self.pattern.is_empty() || self.pattern == value,
            Capability => matches(&capability_name(&self.pattern), value),
            Domain => matches(&self.pattern.to_ascii_lowercase(), value),
            // A wildcard must not match a path that leaves its directory.
            Backup | Log if value.contains("..") || value.contains('%') => self.pattern == value,
            _ => matches(&self.pattern, value),
        }
    }
}

/// Normalizes the name of a capability to the form `NET_ADMIN`.
pub(super) fn capability_name(name: &str) -> String {
    let name = name.to_ascii_uppercase();
    name.strip_prefix("CAP_").unwrap_or(&name).to_owned()
}

impl FromStr for Grant {
    type Err = GrantError;

    fn from_str(text: &str) -> Result<Self, GrantError> {
        let (name, pattern) = text.split_once('=').unwrap_or((text, ""));
        let kind = KINDS.iter().find(|(_, known)| *known == name).map(|(kind, _)| *kind);
        let Some(kind) = kind else { return Err(GrantError::Syntax(text.to_owned())) };

        let is_plain = matches!(kind, GrantKind::Host | GrantKind::CloudMetadata);
        let has_stray_pattern = is_plain && !pattern.is_empty();
        let needs_pattern = !is_plain && kind != GrantKind::DockerSocket;
        let lacks_pattern = needs_pattern && pattern.is_empty();
        let is_malformed = text.ends_with('=') || text.contains(char::is_control);
        if has_stray_pattern || lacks_pattern || is_malformed {
            return Err(GrantError::Syntax(text.to_owned()));
        }

        let is_exact_path = pattern.starts_with('/') && !pattern.contains('*');
        if kind == GrantKind::Bind && !is_exact_path {
            return Err(GrantError::Path(text.to_owned()));
        }

        let grant = Self { kind, pattern: pattern.to_owned() };
        match grant.expected_value() {
            Some(expected) => Err(GrantError::Value { text: text.to_owned(), expected }),
            None => Ok(grant),
        }
    }
}

impl fmt::Display for GrantKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(KINDS.iter().find(|(kind, _)| kind == self).map_or("", |(_, name)| name))
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            GrantKind::DockerSocket if self.pattern.is_empty() => write!(f, "{}", self.kind),
            GrantKind::Host | GrantKind::CloudMetadata => write!(f, "{}", self.kind),
            kind => write!(f, "{kind}={}", self.pattern),
        }
    }
}
