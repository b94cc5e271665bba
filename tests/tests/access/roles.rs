//! Every RPC in the descriptors, called with every role, and the end of a token's life.
//!
//! The expectations deliberately do not use the method table.

use std::time::Duration;

use shoal_fuzz::{Schema, probe};
use shoal_proto::v1::watch_event::Object;
use shoal_proto::v1::{ErrorReason, WatchHistoryRequest, WatchRequest, WatchResponse};
use shoal_proto::{FILE_DESCRIPTOR_SET, StatusExt as _};
use shoal_tests::api_client::Mirror;
use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};
use tonic::{Code, Status};

const TIMEOUT: Duration = Duration::from_secs(60);
const ROLES: [&str; 3] = ["viewer", "deployer", "admin"];

const VIEWER: &str = "
    GetGitSource GetStackRevision ListGitSources WatchGitSync
    CheckRoute GetBackupPolicy GetContainerCounters GetEngineInfo ListAlerts ListJobRuns
    ContainerLogs ContainerStats DiskUsage GetCluster GetClusterStatus GetConfig GetInfo GetIngress
    GetNetwork GetNode GetNodeImpact GetNodeNetwork GetRouteTraffic GetSecret GetService GetStack
    GetUsage GetUsageHistory GetVolumeOperation GetVolumeProgress InspectContainer InspectImage
    InspectVolume ListBuildCache ListClusterVolumes ListConfigs ListContainers ListImages
    ListClosedPorts ListImageUpdates ListOperations ListStackBuilds
    ListMountChanges ListNetworks ListNodeNetworks ListNodes ListRoutes ListSecrets ListServices ListStackRevisions
    ListStacks ListTasks ListVolumes Logs WaitContainer Watch WatchHistory WatchNode WatchRollout
    AuthorizeCli CreateLoginLink EndLoginSessions ListLoginSessions WhoAmI";
const DEPLOYER: &str = "
    RemoveGitSource ReviewGitSync ScanGitHostKeys SetGitSource SuspendGitSource
    SyncGitSource RunContainer
    AdmitStack ApproveStack
    AttachContainer BackUpVolume Build CancelVolumeOperation CheckLogin CompareVolumeFiles CopyFromContainer
    CopyToContainer CreateConfig CreateImageIndex CreateSecret DeployProject DeployStack
    DiffContainer ExecContainer ExportContainer ExportVolume ForwardPort GetDeployState
    ListVolumeDirectory ReadVolumeFile ListTemplates RenderTemplate ParseVariables ProposeEdit
    GetBackupRun ListBackups StartBackupRun
    ImportImage ImportVolume KillContainer ListVolumeSnapshots PlanProject
    PlanStack PullImage PushImage RemoveClusterVolume RemoveConfig RemoveImage RemoveSecret
    RemoveService RemoveStack RemoveVolume ReplicateImage ResetVolume ResolveImage RestartContainer
    RestoreVolume RollbackService RollbackStack ScaleService SetMaintenance SetServiceRunState
    CancelOperation PlanShutdown SetStackRunState ApplyImageUpdate CheckImageUpdates
    GetStackRestore RestoreStack StartContainer StartVolumeImport StopContainer
    TagImage TopContainer UpdateConfig UpdateSecret UpdateService ValidateProject";
const NODE_SERVICES: [&str; 7] =
    ["Audit", "Blobs", "StateBackups", "Dispatcher", "NodeCa", "Raft", "VolumeTransfer"];

/// Returns whether `status` is the right response to a malformed message, which only an authorized
/// call gets to decode. `role` is an index into [`ROLES`], or `None` without a valid token.
fn is_expected(service: &str, method: &str, role: Option<usize>, status: &Status) -> bool {
    let lists = |list: &&str| list.split_whitespace().any(|name| name == method);
    let needed = [VIEWER, DEPLOYER].iter().position(lists).unwrap_or(2);
    let is_denied = status.code() == Code::PermissionDenied;
    match role {
        None => status.code() == Code::Unauthenticated,
        Some(_) if NODE_SERVICES.contains(&service) => is_denied,
        Some(role) if role < needed => status.error_info().is_some_and(|info| {
            is_denied
                && info.reason == ErrorReason::PermissionRequired
                && info.name == ROLES[needed]
        }),
        Some(_) => matches!(status.code(), Code::Internal | Code::InvalidArgument),
    }
}

/// Calls every RPC with `token`, and describes each unexpected response.
async fn violations(endpoint: &Endpoint, role: Option<usize>, token: &str) -> Vec<String> {
    let schema = Schema::from_descriptors(FILE_DESCRIPTOR_SET);
    let bearer = format!("Bearer {token}");
    let headers = Vec::from_iter((!token.is_empty()).then_some(("authorization", &*bearer)));
    let (mut channel, mut violations) = (endpoint.connect_lazy(), Vec::new());
    for call in schema.calls_of(&Vec::from_iter(schema.services())) {
        // The server closes connections that stay unauthenticated.
        if role.is_none() {
            channel = endpoint.connect().await.unwrap();
        }
        let status = probe(channel.clone(), &call.path, &headers).await;
        if !is_expected(&call.service, call.path.rsplit('/').next().unwrap(), role, &status) {
            let role = role.map(|role| ROLES[role]);
            violations.push(format!("{role:?} calls {}: {status}", call.path));
        }
    }
    violations
}

/// Opens a stream, runs `opened`, and returns the error that ends the stream.
fn stream_error(agent: &Agent, token: &str, opened: impl FnOnce() + Send) -> Status {
    agent.with_api_client(token, async move |mut client| {
        let watch = async {
            let events = client.control.watch_history(WatchHistoryRequest::default()).await;
            let mut events = events?.into_inner();
            opened();
            while events.message().await?.is_some() {}
            Ok::<_, Status>(())
        };
        tokio::time::timeout(TIMEOUT, watch).await.unwrap().unwrap_err()
    })
}

/// Checks that each change of permissions ends a watch, which then resumes only with a snapshot.
fn check_watch_follows_access(agent: &Agent) {
    let token = agent.create_token("demoted", &["--role", "admin"]);
    let changes: [&[&str]; 3] = [
        &["--role", "deployer", "--stack-add", "shop"],
        &["--role", "viewer"],
        &["--stack-add", "blog"],
    ];
    agent.with_api_client(&token, async move |client| {
        let follow = async {
            let mut mirror = Mirror::open(&client, WatchRequest::default()).await;
            mirror.sync().await.unwrap();
            for change in changes {
                mirror.resume(&client).await;
                assert!(!mirror.sync().await.unwrap()[0].reset, "before {change:?}");

                agent.must(&[&["token", "update", "demoted"][..], change].concat());
                while mirror.sync().await.is_ok() {}
                mirror.resume(&client).await;
                assert!(mirror.sync().await.unwrap()[0].reset, "after {change:?}");
            }

            // The limited viewer learns of a commit outside its stacks, but not of the object.
            agent.must(&["config", "create", "foreign", &agent.file("foreign", "1")]);
            let has = |response: &WatchResponse, method: &str| {
                response.unaffected_methods.iter().any(|name| name == method)
            };
            loop {
                let response = mirror.sync().await.unwrap().pop().unwrap();
                if has(&response, "ListNotifiers") && !has(&response, "ListPayloads") {
                    break;
                }
            }
            assert!(mirror.objects.values().all(|object| !matches!(object, Object::Config(_))));
        };
        tokio::time::timeout(TIMEOUT, follow).await.unwrap();
    });
}

#[test]
fn each_role_may_call_only_its_rpcs_until_its_token_ends() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let agent = &cluster.managers[0];
    let tokens = ROLES.map(|role| agent.create_token(role, &["--role", role]));
    let expiring = agent.create_token("brief", &["--role", "admin", "--expires", "1s"]);
    assert_eq!(stream_error(agent, &expiring, || ()).code(), Code::Unauthenticated);

    let ca = Certificate::from_pem(agent.must(&["cluster", "ca"]));
    let endpoint = Endpoint::from_shared(agent.api_url()).unwrap().timeout(TIMEOUT);
    let endpoint = endpoint.tls_config(ClientTlsConfig::new().ca_certificate(ca)).unwrap();
    let found = agent.host.block_on(async || {
        let mut found = violations(&endpoint, None, "").await;
        for (role, token) in tokens.iter().enumerate() {
            found.extend(violations(&endpoint, Some(role), token).await);
        }
        found
    });
    assert!(found.is_empty(), "{}", found.join("\n"));

    let [viewer, _, admin] = &tokens;
    let revoke = || drop(agent.must(&["token", "revoke", "viewer"]));
    assert_eq!(stream_error(agent, viewer, revoke).code(), Code::Unauthenticated);
    let wrong_key = format!("{}{}", &admin[..admin.len() - 16], "0".repeat(16));
    for token in [viewer, &expiring, &wrong_key] {
        let status = stream_error(agent, token, || panic!("the token was accepted"));
        assert_eq!(status.code(), Code::Unauthenticated);
    }
    let listed = agent.must(&["token", "ls", "--format", "{{.Name}} {{.Stacks}} {{.Expires}}"]);
    assert_eq!(listed, "admin  never\nbrief  expired\ndeployer * never\n");
    check_watch_follows_access(agent);
    let revoked = agent.ctl_with_token(admin, &["token", "revoke", "admin"]);
    assert_eq!(revoked.code, 0, "{}", revoked.stderr);
    until(
        "denied calls are recorded",
        || agent.must(&["events", "--since", "1h", "--until", "0s", "-f", "event=denied"]),
        |events| events.contains("by=token:viewer") && events.contains("brief has expired"),
    );
}
