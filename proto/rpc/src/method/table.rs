//! The entries of the method table. A user needs the admin role unless the entry names another.

use shoal_proto::v1::UserRole;

use super::Permission::{self, Join, LocalOperator, Operator};
use super::Route::{self, Container, FanOut, Leader, Local, Manager, Node};
use super::TargetField::{Header, Single};
use super::{Audit, Method};

/// The methods of each service.
pub(super) const SERVICES: &[(&str, &[Method])] = &[
    ("shoal.v1.Alerts", ALERTS),
    ("shoal.v1.Audit", AUDIT),
    ("shoal.v1.BackupRuns", BACKUP_RUNS),
    ("shoal.v1.BackupPolicies", BACKUP_POLICIES),
    ("shoal.v1.Blobs", BLOBS),
    ("shoal.v1.Builds", BUILDS),
    ("shoal.v1.StateBackups", STATE_BACKUPS),
    ("shoal.v1.ClusterRestore", CLUSTER_RESTORE),
    ("shoal.v1.Configs", CONFIGS),
    ("shoal.v1.Containers", CONTAINERS),
    ("shoal.v1.Control", CONTROL),
    ("shoal.v1.Dispatcher", DISPATCHER),
    ("shoal.v1.GitSources", GIT_SOURCES),
    ("shoal.v1.Images", IMAGES),
    ("shoal.v1.Ingress", INGRESS),
    ("shoal.v1.Lock", LOCK),
    ("shoal.v1.NodeCa", NODE_CA),
    ("shoal.v1.Projects", PROJECTS),
    ("shoal.v1.Raft", RAFT),
    ("shoal.v1.Recovery", RECOVERY),
    ("shoal.v1.Stacks", STACKS),
    ("shoal.v1.Secrets", SECRETS),
    ("shoal.v1.Stats", STATS),
    ("shoal.v1.Templates", TEMPLATES),
    ("shoal.v1.Tokens", TOKENS),
    ("shoal.v1.Users", USERS),
    ("shoal.v1.VolumeTransfer", VOLUME_TRANSFER),
    ("shoal.v1.Volumes", VOLUMES),
    ("grpc.health.v1.Health", HEALTH),
    ("grpc.reflection.v1.ServerReflection", SERVER_REFLECTION),
    ("grpc.reflection.v1alpha.ServerReflection", SERVER_REFLECTION),
];

const ALERTS: &[Method] = &[
    rpc("GetClusterStatus", Operator, Manager).viewer(),
    rpc("CreateNotifier", Operator, Leader),
    rpc("ListNotifiers", Operator, Manager).idempotent(),
    rpc("RemoveNotifier", Operator, Leader),
    rpc("TestNotifier", Operator, Leader),
    rpc("CreateSilence", Operator, Leader),
    rpc("RemoveSilence", Operator, Leader),
    rpc("ListAlerts", Operator, Manager).viewer(),
    rpc("ListJobRuns", Operator, Manager).viewer(),
];

const AUDIT: &[Method] = &[
    rpc("RecordAuditEvents", Permission::Manager, Leader),
    rpc("RecordLogin", Permission::Manager, Leader),
    rpc("RecordLinkLogin", Permission::Manager, Leader),
    rpc("RecordOidcLogin", Permission::Manager, Leader),
    rpc("RecordSessionUse", Permission::Manager, Leader),
    rpc("RecordLogout", Permission::Manager, Leader),
];

const BACKUP_RUNS: &[Method] = &[
    rpc("StartBackupRun", Operator, Leader).deployer().audit(Audit::Tokens),
    rpc("GetBackupRun", Operator, Manager).idempotent().deployer(),
    rpc("ListBackups", Operator, Leader).idempotent().deployer().cancel_on_disconnect(),
];

const BACKUP_POLICIES: &[Method] = &[
    // An interrupted call must not create a key that the user never sees.
    rpc("SetBackupPolicy", Operator, Leader).audit(Audit::Always).cancel_on_disconnect(),
    rpc("GetBackupPolicy", Operator, Manager).viewer(),
    rpc("RemoveBackupPolicy", Operator, Leader).audit(Audit::Always),
    rpc("GetBackupKey", Operator, Leader).audit(Audit::Always),
];

const BLOBS: &[Method] = &[rpc("ReadBlob", Permission::Node, Local)];

const BUILDS: &[Method] = &[
    rpc("Build", Operator, Node).deployer(),
    rpc("ListBuildCache", Operator, Node).viewer(),
    rpc("ListStackBuilds", Operator, Node).viewer(),
    rpc("PruneBuildCache", Operator, Node),
];

const STATE_BACKUPS: &[Method] = &[
    rpc("ProbeRepository", Permission::Manager, Local),
    rpc("ReadBackups", Permission::Manager, Local),
    rpc("SaveState", Permission::Manager, Local),
    rpc("ReadState", Permission::Manager, Local),
    rpc("RestoreImages", Permission::Manager, Local),
];

const CLUSTER_RESTORE: &[Method] = &[rpc("RestoreCluster", LocalOperator, Local)];

const CONFIGS: &[Method] = &[
    rpc("CreateConfig", Operator, Leader).deployer(),
    rpc("UpdateConfig", Operator, Leader).deployer(),
    rpc("ListConfigs", Operator, Manager).viewer(),
    rpc("GetConfig", Operator, Manager).viewer(),
    rpc("RemoveConfig", Operator, Leader).deployer(),
];

const CONTAINERS: &[Method] = &[
    rpc("CreateContainer", Operator, Node),
    rpc("StartContainer", Operator, Container(Single)).deployer(),
    rpc("StopContainer", Operator, Container(Single)).deployer(),
    rpc("RestartContainer", Operator, Container(Single)).deployer(),
    rpc("KillContainer", Operator, Container(Single)).deployer(),
    rpc("PauseContainer", Operator, Container(Single)),
    rpc("UnpauseContainer", Operator, Container(Single)),
    rpc("RenameContainer", Operator, Container(Single)),
    rpc("RemoveContainer", Operator, Container(Single)),
    rpc("UpdateContainer", Operator, Container(Single)),
    rpc("ConnectNetwork", Operator, Container(Single)),
    rpc("DisconnectNetwork", Operator, Container(Single)),
    rpc("WaitContainer", Operator, Container(Single)).viewer().cancel_on_disconnect(),
    rpc("ListContainers", Operator, FanOut).viewer(),
    rpc("PruneContainers", Operator, Node),
    rpc("DiskUsage", Operator, Node).viewer(),
    rpc("InspectContainer", Operator, Container(Single)).viewer(),
    rpc("ContainerLogs", Operator, Container(Single)).viewer(),
    rpc("AttachContainer", Operator, Container(Header)).deployer(),
    rpc("ExecContainer", Operator, Container(Header)).deployer().audit(Audit::Always),
    rpc("RunContainer", Operator, Node).deployer().audit(Audit::Always),
    rpc("CreateExec", Operator, Node).audit(Audit::Always),
    rpc("StartExec", Operator, Node),
    rpc("InspectExec", Operator, Node).idempotent().audit(Audit::Never),
    rpc("ResizeExec", Operator, Node).idempotent().audit(Audit::Never),
    rpc("ResizeContainer", Operator, Container(Single)).idempotent().audit(Audit::Never),
    rpc("GetContainerCounters", Operator, Container(Single)).viewer(),
    rpc("StatContainerPath", Operator, Container(Single)).idempotent(),
    rpc("GetEngineInfo", Operator, Node).viewer(),
    rpc("ForwardPort", Operator, Container(Header)).deployer().audit(Audit::Always),
    rpc("TopContainer", Operator, Container(Single)).deployer().audit(Audit::Never),
    rpc("ContainerStats", Operator, FanOut).viewer(),
    rpc("GetNodeNetwork", Operator, Node).viewer(),
    rpc("ListNodeNetworks", Operator, Node).viewer(),
    rpc("CreateNodeNetwork", Operator, Node),
    rpc("RemoveNodeNetwork", Operator, Node),
    rpc("WatchNode", Operator, Node).viewer(),
    rpc("DiffContainer", Operator, Container(Single)).deployer().audit(Audit::Never),
    rpc("CommitContainer", Operator, Container(Single)),
    rpc("ExportContainer", Operator, Container(Single)).deployer().audit(Audit::Always),
    rpc("CopyFromContainer", Operator, Container(Single)).deployer().audit(Audit::Always),
    rpc("CopyToContainer", Operator, Container(Header)).deployer().audit(Audit::Always),
];

const CONTROL: &[Method] = &[
    rpc("GetInfo", Operator, Manager).viewer(),
    rpc("ListNodes", Operator, Manager).viewer(),
    rpc("GetNode", Operator, Manager).viewer(),
    rpc("UpdateNode", Operator, Leader),
    rpc("RemoveNode", Operator, Leader),
    rpc("GetNodeImpact", Operator, Manager).viewer(),
    rpc("ReclaimNode", Operator, Leader),
    rpc("ListClusterVolumes", Operator, Manager).viewer(),
    rpc("BackUpVolume", Operator, Leader).deployer(),
    rpc("ForgetSnapshots", Operator, Leader).audit(Audit::Always),
    rpc("ListBackupChecks", Operator, Manager),
    rpc("CheckBackups", Operator, Leader).cancel_on_disconnect(),
    rpc("ListVolumeSnapshots", Operator, Manager).deployer().cancel_on_disconnect(),
    rpc("RestoreVolume", Operator, Leader).deployer(),
    rpc("AdoptVolume", Operator, Leader),
    rpc("VerifyVolume", Operator, Leader),
    rpc("ResetVolume", Operator, Leader).deployer(),
    rpc("RemoveClusterVolume", Operator, Leader).deployer(),
    // Writes to the store when it rotates the token.
    rpc("GetJoinToken", Operator, Leader).audit(Audit::Always),
    rpc("DeployStack", Operator, Leader).idempotent().deployer(),
    rpc("ListStacks", Operator, Manager).viewer(),
    rpc("RemoveStack", Operator, Leader).deployer(),
    rpc("ListServices", Operator, Manager).viewer(),
    rpc("GetService", Operator, Manager).viewer(),
    rpc("CreateService", Operator, Leader),
    rpc("UpdateService", Operator, Leader).deployer(),
    rpc("RollbackService", Operator, Leader).deployer(),
    rpc("ScaleService", Operator, Leader).deployer(),
    rpc("SetServiceRunState", Operator, Leader).deployer(),
    rpc("SetStackRunState", Operator, Leader).deployer(),
    rpc("RemoveService", Operator, Leader).deployer(),
    rpc("CreatePayload", Operator, Leader),
    rpc("UpdatePayload", Operator, Leader),
    rpc("ListPayloads", Operator, Manager).idempotent(),
    rpc("RemovePayload", Operator, Leader),
    rpc("PruneRegistry", Operator, Leader),
    rpc("ListTasks", Operator, Manager).viewer(),
    rpc("ListNetworks", Operator, Manager).viewer(),
    rpc("GetNetwork", Operator, Manager).viewer(),
    rpc("CreateNetwork", Operator, Leader),
    rpc("RemoveNetwork", Operator, Leader),
    rpc("PruneNetworks", Operator, Leader),
    rpc("Watch", Operator, Manager).viewer(),
    rpc("WatchRollout", Operator, Manager).viewer(),
    rpc("WatchHistory", Operator, Manager).viewer(),
    rpc("Logs", Operator, Leader).viewer(),
    rpc("GetCluster", Operator, Manager).viewer(),
    rpc("UpdateCluster", Operator, Leader),
    // Writes to the store when it rotates the key.
    rpc("GetUnlockKey", Operator, Leader).audit(Audit::Always),
    rpc("RotateCa", Operator, Leader),
    rpc("RotateNetworkKeys", Operator, Leader),
    rpc("Backup", Operator, Manager).audit(Audit::Always),
    rpc("MoveVolume", Operator, Leader),
    rpc("StartVolumeImport", Operator, Leader).deployer(),
    rpc("GetVolumeOperation", Operator, Manager).viewer(),
    rpc("CancelVolumeOperation", Operator, Leader).deployer(),
];

const DISPATCHER: &[Method] = &[
    rpc("Session", Permission::Node, Manager),
    rpc("FindLeader", Permission::Node, Manager),
    rpc("PublishLogs", Permission::Node, Manager),
    rpc("SetContainerNetworks", Permission::Node, Manager),
    rpc("CreateLocalNetwork", Permission::Node, Manager),
    rpc("RemoveLocalNetwork", Permission::Node, Manager),
    rpc("FindBlob", Permission::Node, Manager),
    rpc("EndSearch", Permission::Node, Manager),
    rpc("CheckImages", Permission::Node, Manager),
    rpc("ReportRemovedImages", Permission::Node, Manager),
    rpc("ReportVolumeStep", Permission::Node, Manager),
    rpc("ReportWal", Permission::Node, Manager),
];

const IMAGES: &[Method] = &[
    rpc("CheckLogin", Operator, Node).deployer().audit(Audit::Never),
    rpc("ResolveImage", Operator, Node).idempotent().deployer().audit(Audit::Never),
    rpc("InspectRemoteImage", Operator, Node).idempotent().audit(Audit::Never),
    rpc("CheckImageTag", Operator, Node).idempotent().audit(Audit::Never),
    rpc("PullImage", Operator, Node).deployer(),
    rpc("ReplicateImage", Operator, Node).deployer().audit(Audit::Never).cancel_on_disconnect(),
    rpc("CreateImageIndex", Operator, Node).deployer().cancel_on_disconnect(),
    rpc("PushImage", Operator, Node).deployer(),
    rpc("ImportImage", Operator, Node).deployer(),
    rpc("ListImages", Operator, FanOut).viewer(),
    rpc("RemoveImage", Operator, Node).deployer(),
    rpc("TagImage", Operator, Node).deployer(),
    rpc("InspectImage", Operator, Node).viewer(),
    rpc("PruneImages", Operator, Node),
    rpc("SaveImages", Operator, Node),
    rpc("LoadImages", Operator, Node),
    rpc("VerifyImages", Operator, Node).cancel_on_disconnect(),
];

const INGRESS: &[Method] = &[
    rpc("ListRoutes", Operator, Manager).viewer(),
    rpc("CheckRoute", Operator, Manager).viewer(),
    rpc("GetIngress", Operator, Manager).viewer(),
    rpc("UpdateIngress", Operator, Leader),
    rpc("SetMaintenance", Operator, Leader).deployer(),
    rpc("ListDnsProviders", Operator, Manager),
    rpc("SetDnsProvider", Operator, Leader),
    rpc("RemoveDnsProvider", Operator, Leader),
    rpc("ShareHost", Operator, Leader),
    rpc("RenewHost", Operator, Leader),
    rpc("SetDashboardDomain", Operator, Leader).idempotent(),
];

const GIT_SOURCES: &[Method] = &[
    rpc("SetGitSource", Operator, Leader).deployer(),
    rpc("GetGitSource", Operator, Leader).viewer(),
    rpc("ListGitSources", Operator, Manager).viewer(),
    rpc("RemoveGitSource", Operator, Leader).deployer(),
    rpc("SyncGitSource", Operator, Leader).deployer(),
    rpc("SuspendGitSource", Operator, Leader).idempotent().deployer(),
    rpc("ReviewGitSync", Operator, Leader).deployer(),
    rpc("WatchGitSync", Operator, Leader).viewer(),
    rpc("ScanGitHostKeys", Operator, Leader).idempotent().deployer().cancel_on_disconnect(),
    rpc("PollGitSource", Operator, Leader).idempotent(),
];

const LOCK: &[Method] = &[rpc("Unlock", LocalOperator, Local)];

const NODE_CA: &[Method] = &[rpc("GetRoot", Join, Manager), rpc("IssueCertificate", Join, Manager)];

const PROJECTS: &[Method] = &[
    rpc("ValidateProject", LocalOperator, Local).deployer(),
    rpc("PlanProject", LocalOperator, Local).deployer(),
    rpc("DeployProject", LocalOperator, Local).deployer(),
    rpc("ParseVariables", LocalOperator, Local).deployer(),
    rpc("ProposeEdit", LocalOperator, Local).deployer(),
];

const STACKS: &[Method] = &[
    rpc("GetStack", Operator, Manager).viewer(),
    rpc("ListStackRevisions", Operator, Manager).viewer(),
    rpc("GetStackRevision", Operator, Manager).viewer(),
    rpc("PlanStack", Operator, Manager).idempotent().deployer(),
    rpc("AdmitStack", Operator, Leader).idempotent().deployer(),
    rpc("PlanShutdown", Operator, Manager).idempotent().deployer(),
    rpc("RollbackStack", Operator, Leader).deployer(),
    rpc("ApproveStack", Operator, Leader).deployer(),
    rpc("RestoreStack", Operator, Leader).deployer(),
    rpc("GetStackRestore", Operator, Manager).deployer(),
    rpc("GetDeployState", Operator, Manager).idempotent().deployer(),
    rpc("ListClosedPorts", Operator, Manager).viewer(),
    rpc("ListImageUpdates", Operator, Manager).viewer(),
    rpc("CheckImageUpdates", Operator, Leader).idempotent().deployer(),
    rpc("ApplyImageUpdate", Operator, Leader).deployer(),
    rpc("OpenStack", Operator, Leader),
    rpc("ReleaseReservations", Operator, Leader),
    rpc("CloneStack", Operator, Leader),
    rpc("PromoteStack", Operator, Leader),
    // Only the leader knows the requests that wait.
    rpc("ListOperations", Operator, Leader).viewer(),
    rpc("CancelOperation", Operator, Leader).deployer().audit(Audit::Always),
];

const RECOVERY: &[Method] = &[rpc("StartRecovery", Operator, Leader)];

const RAFT: &[Method] = &[rpc("Step", Permission::Manager, Manager)];

const STATS: &[Method] = &[
    rpc("GetUsage", Operator, FanOut).viewer().cancel_on_disconnect(),
    rpc("GetUsageHistory", Operator, FanOut).viewer().cancel_on_disconnect(),
    rpc("CheckNetwork", Operator, FanOut).idempotent().cancel_on_disconnect(),
    rpc("CheckNodes", Operator, FanOut).idempotent().cancel_on_disconnect(),
    rpc("GetRouteTraffic", Operator, FanOut).viewer().cancel_on_disconnect(),
];

const TEMPLATES: &[Method] = &[
    rpc("ListTemplates", LocalOperator, Local).idempotent().deployer(),
    rpc("RenderTemplate", LocalOperator, Local).idempotent().deployer(),
];

const TOKENS: &[Method] = &[
    rpc("CreateToken", Operator, Leader),
    rpc("ListTokens", Operator, Manager).idempotent(),
    rpc("UpdateToken", Operator, Leader).may_end_caller(),
    rpc("RevokeToken", Operator, Leader).may_end_caller(),
    rpc("WhoAmI", Operator, Manager).viewer(),
];

const USERS: &[Method] = &[
    rpc("InviteUser", Operator, Leader),
    rpc("ListUsers", Operator, Manager).idempotent(),
    rpc("UpdateUser", Operator, Leader).may_end_caller(),
    rpc("RemoveUser", Operator, Leader).may_end_caller(),
    rpc("CreateLoginLink", Operator, Leader).self_service(),
    rpc("AuthorizeCli", Operator, Leader).self_service(),
    rpc("ListLoginSessions", Operator, Manager).self_service().idempotent(),
    rpc("EndLoginSessions", Operator, Leader).self_service().may_end_caller(),
    rpc("GetOidcProvider", Operator, Manager).idempotent(),
    rpc("SetOidcProvider", Operator, Leader).may_end_caller(),
];

const SECRETS: &[Method] = &[
    rpc("CreateSecret", Operator, Leader).deployer(),
    rpc("UpdateSecret", Operator, Leader).deployer(),
    rpc("ListSecrets", Operator, Manager).viewer(),
    rpc("GetSecret", Operator, Manager).viewer(),
    rpc("RemoveSecret", Operator, Leader).deployer(),
];

const VOLUME_TRANSFER: &[Method] = &[rpc("ReadVolume", Permission::Node, Local)];

const VOLUMES: &[Method] = &[
    rpc("CreateVolume", Operator, Node),
    rpc("ListVolumes", Operator, FanOut).viewer(),
    rpc("ListMountChanges", Operator, Node).viewer(),
    rpc("ReadProjectPath", Operator, Node).idempotent().audit(Audit::Never),
    rpc("CompareVolumeFiles", Operator, Node).idempotent().deployer().audit(Audit::Never),
    rpc("FindHostPaths", Operator, Node).idempotent().audit(Audit::Never),
    rpc("DeleteSnapshots", Operator, Node),
    rpc("CheckRepository", Operator, Node).cancel_on_disconnect(),
    rpc("ReadSnapshots", Operator, Node).cancel_on_disconnect(),
    rpc("SaveWal", Operator, Node).cancel_on_disconnect(),
    rpc("InspectVolume", Operator, Node).viewer(),
    rpc("RemoveVolume", Operator, Node).deployer(),
    rpc("PruneVolumes", Operator, Node),
    rpc("RemoveStackData", Operator, Node),
    rpc("ExportVolume", Operator, Node).deployer().audit(Audit::Always),
    rpc("ListVolumeDirectory", Operator, Node).idempotent().deployer(),
    rpc("ReadVolumeFile", Operator, Node).deployer().audit(Audit::Always),
    rpc("SyncVolume", Operator, Node),
    rpc("ImportVolume", Operator, Node).deployer(),
    rpc("GetVolumeProgress", Operator, Node).viewer(),
];

const HEALTH: &[Method] =
    &[rpc("Check", LocalOperator, Local).viewer(), rpc("Watch", LocalOperator, Local).viewer()];

const SERVER_REFLECTION: &[Method] = &[rpc("ServerReflectionInfo", LocalOperator, Local).viewer()];

/// Creates an entry. Users' calls outlive their client by default, so that Ctrl-C cannot leave an
/// operation half done. A token's calls to a node are audited, because they change no cluster object.
const fn rpc(name: &'static str, permission: Permission, route: Route) -> Method {
    let outlives_client = matches!(permission, Operator | LocalOperator);
    Method {
        name,
        permission,
        role: UserRole::Admin,
        audit: if matches!(route, Node | Container(_)) { Audit::Tokens } else { Audit::Never },
        route,
        outlives_client,
        is_idempotent: false,
        is_self_service: false,
        may_end_caller: false,
    }
}

impl Method {
    /// Opens a method that changes nothing to all roles. Its sensitive fields must be marked
    /// `debug_redact`.
    const fn viewer(self) -> Self {
        Self { role: UserRole::Viewer, audit: Audit::Never, ..self.idempotent() }
    }

    /// Opens a method about the caller's own login to all roles. See `shoal_core::access::user`.
    const fn self_service(self) -> Self {
        Self { role: UserRole::Viewer, is_self_service: true, ..self }
    }

    const fn may_end_caller(self) -> Self {
        Self { may_end_caller: true, ..self }
    }

    /// Opens a method to deployers. It also needs a rule in `shoal_core::access::request`.
    const fn deployer(self) -> Self {
        Self { role: UserRole::Deployer, ..self }
    }

    /// Marks a method whose repetition has no further effect.
    const fn idempotent(self) -> Self {
        Self { is_idempotent: true, ..self }
    }

    const fn audit(self, audit: Audit) -> Self {
        Self { audit, ..self }
    }

    /// Marks a long call that changes nothing, and is useless without its client.
    const fn cancel_on_disconnect(self) -> Self {
        Self { outlives_client: false, ..self }
    }
}
