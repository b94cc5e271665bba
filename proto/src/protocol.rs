//! The protocol version, which covers everything that two releases share: messages between nodes,
//! the Raft log, backups and the data directory. See docs/internals/changing-formats.md.

use siphasher::sip::SipHasher13;

/// Protocol version of this build. A release that changes any format increments it by one.
pub const PROTOCOL_VERSION: u32 = 11;
/// Oldest protocol version whose data directories and backups this build reads. Lower numbers
/// belong to development builds before the first release.
pub const OLDEST_DATA_VERSION: u32 = 9;

/// A behavior that managers of an earlier protocol version would mishandle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// A stopping agent reports [`crate::v1::NodeCondition::Restarting`].
    RestartAnnouncements,
    /// Nodes report [`crate::v1::NodeCondition::HostShutdown`], and their tasks a
    /// [`crate::v1::HostShutdownStep`].
    HostShutdowns,
    /// Stacks reserve their former ports and host names, and tokens have port, domain and quota
    /// grants.
    Ownership,
    /// Services can be stopped: they have a [`crate::v1::RunStatus`].
    RunStates,
    /// Routes have the options that [`crate::v1::HttpRoute::has_new_options`] detects.
    RouteOptions,
    /// Tasks have a [`crate::v1::ManualState`] and a [`crate::v1::ManualStop`].
    ManualStops,
    /// Stacks record their rollout and the secret values of their project, and jobs can be skipped.
    StackRollouts,
    /// Stacks can have a [`crate::v1::GitSource`].
    GitSources,
    /// Nodes retain the logs of removed tasks, and report when they have sent all stored lines.
    LogRetention,
    /// Notifiers have options and more kinds, and the cluster has a name and silences.
    NotifierOptions,
    /// Resolved alerts and the runs of jobs are stored.
    Archive,
    /// Revisions store env files and mounted files, and tasks merge project files into volumes.
    ProjectFiles,
    /// Containers accept Docker's `label` options, and mounts have [`crate::v1::Mount::relabel`].
    SelinuxLabels,
    /// The cluster has [`crate::v1::DnsProvider`]s, and certificates have DNS-01 challenges.
    DnsProviders,
    /// Tokens store their dashboard sessions.
    TokenSessions,
    /// The cluster can have users and an OIDC provider, and the role of a token can change.
    Users,
    /// Stacks record the changes made outside their files, and which files omit `replicas`.
    StackDrift,
    /// Alerts keep the output of commands apart, and notifiers can ask for it.
    AlertDetails,
    /// Alerts can have the conditions from [`crate::v1::AlertCondition::RouteFailing`] on, and
    /// nodes report [`crate::v1::RoutedPort`]s.
    OutcomeAlerts,
    /// Nodes can keep containers from cloud metadata services.
    CloudMetadataBlocking,
    /// Networks have [`crate::v1::BridgeOptions`], and IPv6 addresses independent of IPv4.
    NetworkOptions,
    /// Nodes have a [`crate::v1::Node::overlay_address`].
    OverlayAddresses,
    /// Services record [`crate::v1::ImageLimit`]s.
    ImageLimits,
    /// Services record [`crate::v1::ImagePlatforms`].
    ImagePlatforms,
    /// Services can have an [`crate::v1::ImageUpdatePolicy`].
    ImageUpdates,
    /// Nodes have [`crate::v1::Finding`]s, which raise alerts.
    HostFindings,
    /// Stacks can have a [`crate::v1::StackCutover`].
    Cutovers,
    /// Stacks can have [`crate::v1::Maintenance`] pages.
    MaintenancePages,
    /// Revisions record whether they add ingress ports.
    NewPorts,
    /// The ingress has [`crate::v1::IngressSettings::proxy_protocol`].
    ProxyProtocol,
    /// The cluster can have a [`crate::v1::DashboardDomain`].
    DashboardDomain,
    /// The cluster can limit published ports and routes to [`crate::v1::EdgeNodes`].
    EdgeNodes,
    /// The cluster can have [`crate::v1::FloatingAddress`]es.
    FloatingAddresses,
    /// Volumes can have a [`crate::v1::VolumeMirror`].
    Mirrors,
    /// The cluster has a backup policy and an instance, and an operation can pause, back up and
    /// restore several volumes.
    ClusterBackups,
    /// The copies of a mirror are compared before their admission and on a schedule, and alerts
    /// report differences and damaged filesystems.
    MirrorChecks,
}

impl Feature {
    /// Returns whether the feature is part of `protocol`, the version of the cluster or of a node.
    #[must_use]
    pub fn is_in(self, protocol: u32) -> bool {
        let since = match self {
            Self::RestartAnnouncements => 9,
            Self::Ownership
            | Self::HostShutdowns
            | Self::RunStates
            | Self::RouteOptions
            | Self::ManualStops
            | Self::StackRollouts
            | Self::GitSources
            | Self::LogRetention
            | Self::NotifierOptions
            | Self::Archive
            | Self::ProjectFiles
            | Self::SelinuxLabels
            | Self::DnsProviders
            | Self::TokenSessions
            | Self::Users
            | Self::StackDrift
            | Self::AlertDetails
            | Self::OutcomeAlerts
            | Self::CloudMetadataBlocking
            | Self::NetworkOptions
            | Self::OverlayAddresses
            | Self::HostFindings
            | Self::ImagePlatforms
            | Self::ImageUpdates
            | Self::Cutovers
            | Self::MaintenancePages
            | Self::NewPorts
            | Self::ProxyProtocol
            | Self::DashboardDomain
            | Self::EdgeNodes
            | Self::FloatingAddresses
            | Self::Mirrors
            | Self::ClusterBackups
            | Self::ImageLimits => 10,
            Self::MirrorChecks => 11,
        };
        protocol >= since
    }
}

/// Hashes `bytes` for a name that outlives the process. Unlike the standard library's hashers, the
/// result is the same for every release, compiler and architecture. It is not collision-resistant.
#[must_use]
pub fn stable_hash(bytes: impl AsRef<[u8]>) -> u64 {
    SipHasher13::new().hash(&[bytes.as_ref(), &[0xff]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_hash_never_changes() {
        assert_eq!(stable_hash("shoal"), 0x01c0_4124_a785_8d26);
    }
}
