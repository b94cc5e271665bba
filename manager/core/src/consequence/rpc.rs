//! The origin of the changes that each RPC makes, and the command that can consent to them.

use crate::rules::origin::Origin;

/// The RPCs whose changes can have consequences, with their origin and their `ctl` command.
const CALLS: &[(&str, Origin, &str)] = &[
    ("DeployStack", Origin::Deploy, "stack deploy"),
    ("PlanStack", Origin::Deploy, "stack deploy"),
    ("AdmitStack", Origin::Deploy, "stack deploy"),
    ("RemoveStack", Origin::Edit, "stack rm"),
    ("SetStackRunState", Origin::Edit, "stack stop"),
    ("PlanShutdown", Origin::Edit, "stack stop"),
    ("PromoteStack", Origin::Edit, "stack promote"),
    ("RemoveGitSource", Origin::Edit, "stack source rm"),
    ("StartBackupRun", Origin::Edit, "backup run"),
    ("BackUpVolume", Origin::Edit, "volume backup"),
    ("CreateService", Origin::Edit, "service create"),
    ("UpdateService", Origin::Edit, "service update"),
    ("ScaleService", Origin::Edit, "service scale"),
    ("SetServiceRunState", Origin::Edit, "service stop"),
    ("RemoveService", Origin::Edit, "service rm"),
    ("RollbackStack", Origin::Rollback, "stack rollback"),
    ("RollbackService", Origin::Rollback, "service rollback"),
    ("RestoreStack", Origin::Restore, "stack restore"),
    ("RestoreVolume", Origin::Restore, "volume restore"),
    ("StartVolumeImport", Origin::Restore, "volume import"),
    ("AdoptVolume", Origin::Restore, "volume adopt"),
    ("ResetVolume", Origin::Restore, "volume reset"),
    ("StartRecovery", Origin::Restore, "cluster resume"),
    ("CloneStack", Origin::Clone, "stack clone"),
    ("ApplyImageUpdate", Origin::ImageUpdate, "image updates apply"),
];

/// How the changes of an RPC are reviewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call {
    /// The origin of the changes, unless the request's fields select another.
    pub origin: Origin,
    /// The `ctl` command that makes the call, such as "service rm", if a refusal is expected.
    pub command: Option<&'static str>,
}

impl Call {
    /// Returns the entry of the RPC `method`, which is named without its service. An RPC without an
    /// entry is reviewed as an edit.
    #[must_use]
    pub fn of(method: &str) -> Self {
        match CALLS.iter().find(|(name, ..)| *name == method) {
            Some(&(_, origin, command)) => Self { origin, command: Some(command) },
            None => Self::default(),
        }
    }
}

impl Default for Call {
    fn default() -> Self {
        Self { origin: Origin::Edit, command: None }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use shoal_proto::api::descriptor::DESCRIPTORS;
    use shoal_proto::v1::UserRole;
    use shoal_rpc::method::{Method, Permission, Route};

    use super::*;

    /// The RPCs on the leader that cause no kind of consequence. They are still reviewed.
    const WITHOUT_CONSEQUENCES: &str = "\
    CreateNotifier RemoveNotifier TestNotifier CreateSilence RemoveSilence ListBackups \
    SetBackupPolicy RemoveBackupPolicy GetBackupKey CreateConfig UpdateConfig RemoveConfig \
    UpdateNode RemoveNode ReclaimNode ForgetSnapshots CheckBackups VerifyVolume \
    RemoveClusterVolume GetJoinToken CreatePayload UpdatePayload RemovePayload PruneRegistry \
    CreateNetwork RemoveNetwork PruneNetworks UpdateCluster GetUnlockKey RotateCa \
    RotateNetworkKeys MoveVolume CancelVolumeOperation UpdateIngress SetMaintenance \
    SetDnsProvider RemoveDnsProvider ShareHost RenewHost SetDashboardDomain SetGitSource \
    GetGitSource SyncGitSource SuspendGitSource ReviewGitSync WatchGitSync ScanGitHostKeys \
    PollGitSource CheckImageUpdates OpenStack ReleaseReservations CreateToken UpdateToken \
    RevokeToken InviteUser UpdateUser RemoveUser CreateLoginLink AuthorizeCli EndLoginSessions \
    SetOidcProvider CreateSecret UpdateSecret RemoveSecret CancelOperation ApproveStack";

    /// The other RPCs that may change something. They write no cluster state, or do so only through
    /// further calls.
    const WITHOUT_CHANGE_SET: &str = "\
    Build PruneBuildCache RestoreCluster CreateContainer StartContainer StopContainer \
    RestartContainer KillContainer PauseContainer UnpauseContainer RenameContainer \
    RemoveContainer UpdateContainer ConnectNetwork DisconnectNetwork PruneContainers \
    AttachContainer ExecContainer RunContainer CreateExec StartExec ForwardPort TopContainer \
    CreateNodeNetwork RemoveNodeNetwork DiffContainer CommitContainer ExportContainer \
    CopyFromContainer CopyToContainer ListBackupChecks ListVolumeSnapshots Backup CheckLogin \
    PullImage ReplicateImage CreateImageIndex PushImage ImportImage RemoveImage TagImage \
    PruneImages SaveImages LoadImages VerifyImages ListDnsProviders Unlock ValidateProject \
    PlanProject DeployProject GetStackRestore CreateVolume DeleteSnapshots CheckRepository \
    ReadSnapshots SaveWal RemoveVolume PruneVolumes ExportVolume ReadVolumeFile SyncVolume ImportVolume \
    ParseVariables ProposeEdit RemoveStackData";

    /// Returns whether users can change anything with the method.
    fn may_change(method: &Method) -> bool {
        let is_for_users =
            matches!(method.permission, Permission::Operator | Permission::LocalOperator);
        let is_view = method.role == UserRole::Viewer && !method.is_self_service;
        let is_read = method.route != Route::Leader && method.is_idempotent;
        is_for_users && !is_view && !is_read
    }

    #[test]
    fn every_mutating_rpc_has_a_decision() {
        let exempt = [WITHOUT_CONSEQUENCES, WITHOUT_CHANGE_SET];
        let mut decided: BTreeSet<&str> = CALLS.iter().map(|(name, ..)| *name).collect();
        decided.extend(exempt.into_iter().flat_map(str::split_whitespace));

        for service in DESCRIPTORS.services() {
            for rpc in service.methods() {
                let path = format!("/{}/{}", service.full_name(), rpc.name());
                let method = Method::lookup(&path).unwrap();
                let is_decided = decided.remove(method.name);
                assert!(is_decided || !may_change(method), "add {path} to a list in this file");
            }
        }
        assert!(decided.is_empty(), "these are not RPCs: {decided:?}");
    }
}
