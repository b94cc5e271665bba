//! The protocol version, which covers everything that two releases share: messages between nodes,
//! the Raft log, backups and the data directory. See docs/internals/changing-formats.md.

use siphasher::sip::SipHasher13;

/// Protocol version of this build. A release that changes any format increments it by one.
pub const PROTOCOL_VERSION: u32 = 11;
/// Oldest protocol version whose data directories and backups this build reads. Lower numbers
/// belong to development builds before the first release.
pub const OLDEST_DATA_VERSION: u32 = 9;
/// Oldest protocol version of a node that can share a cluster with this build.
pub const OLDEST_NODE_PROTOCOL: u32 = PROTOCOL_VERSION - 1;
/// Protocol version of release 0.1, whose data and clients are still supported.
pub const RELEASE_0_1_PROTOCOL: u32 = 9;

/// A behavior that managers of an earlier protocol version would mishandle. A feature is deleted
/// once [`OLDEST_NODE_PROTOCOL`] includes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// The copies of a mirror are compared before their admission and on a schedule, and alerts
    /// report differences and damaged filesystems.
    MirrorChecks,
    /// One-shot services run again when a volume gets data from before their completion.
    DataTimes,
    /// Agents run the HTTP health checks of `x-shoal-http`.
    HttpHealthChecks,
    /// A node keeps the anonymous volumes of a removed service, labeled with its stack.
    KeptAnonymousVolumes,
    /// A stack's restore can start its revision on the present data. Any manager may have to
    /// complete it.
    RestoreOntoPresentData,
    /// A standalone container that is modeled on a service gets that service's networks, secrets and
    /// configs without a running task.
    RunWithoutTask,
    /// An admin can let a worker replace a certificate that is not valid.
    Readmission,
    /// A rollout records the unchanged services that were already failing, and does not await them.
    AlreadyFailingServices,
    /// A job's runs can have a time limit, and a skipped run raises an alert.
    JobLimits,
    /// A Git sync can wait for missing grants, variables and files, a source records who requires its
    /// approvals, and it can have the grant for the Docker socket.
    GitMissingInputs,
    /// A task waits for its routed ports, and its status records that.
    PortGate,
    /// A Git source records the inputs of its stack, and posts statuses on its commits.
    GitResults,
    /// A build can say that it is part of a deploy, so that its image expires.
    ExpiringImages,
    /// Project files can be stored in images, and reach symlinks and the volumes of every node.
    FileImages,
    /// The records of operations name their author, their cancellation and the start of a wait, a
    /// volume keeps the results of earlier operations, and a failed operation raises an alert.
    OperationRecords,
    /// A Git source stores domains, an override file, the references between its variables and what
    /// its syncs find out about the project.
    GitProjectSettings,
    /// A Git source has a fetch limit and build constraints, and any node can run its builds.
    GitJobSettings,
    /// A viewer can be limited to stacks, a deployer to nodes, logins to single sign-on, and the
    /// dashboard to addresses.
    NarrowAccess,
    /// The cluster keeps a record of each backup repository, and nodes report their new snapshots.
    SnapshotRecords,
    /// The recovery key can be replaced, and nodes also read the repositories of earlier keys.
    KeyRotation,
    /// An admin can choose the catalog of templates.
    TemplateCatalog,
    /// A revision's source records what its deploy has reported, and how it spells restart policies.
    SourceNotes,
    /// Alerts and the statuses of tasks store the actions that they recommend.
    AlertRemedies,
    /// A node whose disk is nearly full reports its largest users.
    DiskReports,
}

impl Feature {
    /// Returns whether the feature is part of `protocol`, the version of the cluster or of a node.
    #[must_use]
    pub fn is_in(self, protocol: u32) -> bool {
        let since = match self {
            Self::DataTimes
            | Self::MirrorChecks
            | Self::RunWithoutTask
            | Self::Readmission
            | Self::AlreadyFailingServices
            | Self::JobLimits
            | Self::GitMissingInputs
            | Self::PortGate
            | Self::GitResults
            | Self::NarrowAccess
            | Self::SnapshotRecords
            | Self::KeyRotation
            | Self::TemplateCatalog
            | Self::SourceNotes
            | Self::AlertRemedies
            | Self::DiskReports
            | Self::ExpiringImages
            | Self::FileImages
            | Self::GitProjectSettings
            | Self::GitJobSettings
            | Self::HttpHealthChecks
            | Self::KeptAnonymousVolumes
            | Self::RestoreOntoPresentData
            | Self::OperationRecords => 11,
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
