//! Access control on the node port: every RPC, called by every kind of peer, on real agents.
//!
//! The expectations deliberately do not use the method table.

use std::fs::File;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use shoal_fuzz::{Schema, probe};
use shoal_manager::ca::{NodeCertificate, manager_client};
use shoal_manager::keys;
use shoal_proto::FILE_DESCRIPTOR_SET;
use shoal_rpc::identity::node_name;
use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};
use tonic::transport::{ClientTlsConfig, Endpoint};
use tonic::{Code, Status};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// An `Access` message with the admin role, in Base64.
const ADMIN_ACCESS: &str = "CAM";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Peer {
    Anonymous,
    Worker,
    /// A removed manager. Its certificate is still valid and still says "manager".
    Removed,
    Manager,
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Allowed,
    Denied,
    /// The method needs a manager, and the server is a worker.
    NotServed,
}

fn expected(service: &str, server: Peer, client: Peer, claims_user: bool) -> Outcome {
    if server == Peer::Worker
        && [
            "Audit",
            "BackupPolicies",
            "GitSources",
            "Tokens",
            "Users",
            "NodeCa",
            "Dispatcher",
            "Raft",
            "BackupRuns",
            "Alerts",
            "Ingress",
            "Recovery",
            "Secrets",
            "Configs",
            "Stacks",
            "Control",
        ]
        .contains(&service)
    {
        return Outcome::NotServed;
    }
    let is_allowed = match service {
        "NodeCa" => !claims_user,
        "Blobs" | "Dispatcher" | "VolumeTransfer" => {
            !claims_user && matches!(client, Peer::Worker | Peer::Manager)
        }
        "BackupRuns" | "GitSources" | "Users" => client == Peer::Manager,
        "Audit" | "Raft" | "StateBackups" => !claims_user && client == Peer::Manager,
        "Control" | "Containers" | "Images" | "Builds" | "Volumes" | "Stats" => {
            client == Peer::Manager
        }
        "Alerts" | "BackupPolicies" | "Tokens" | "Ingress" | "Secrets" | "Configs" | "Stacks" => {
            client == Peer::Manager
        }
        "Recovery" => client == Peer::Manager,
        "ClusterRestore" | "Lock" | "Projects" | "Templates" => false,
        _ => panic!("state here who may call the service {service}"),
    };
    if is_allowed { Outcome::Allowed } else { Outcome::Denied }
}

/// Classifies the response to a malformed message, which only an authorized call gets to decode.
fn outcome(status: &Status) -> Option<Outcome> {
    match status.code() {
        Code::Internal | Code::InvalidArgument => Some(Outcome::Allowed),
        Code::Unauthenticated | Code::PermissionDenied => Some(Outcome::Denied),
        Code::Unavailable => Some(Outcome::NotServed),
        _ => None,
    }
}

pub(crate) fn certificate(agent: &Agent, is_manager: bool) -> NodeCertificate {
    let identity = std::fs::read_to_string(agent.dir().join("data/identity")).unwrap();
    let (cluster, dir) = (identity.lines().nth(1).unwrap(), agent.dir().join("data/node"));
    let key = is_manager.then(|| keys::load_or_create(&dir, None).unwrap());
    NodeCertificate::load(&dir, cluster, key.as_ref()).unwrap().unwrap()
}

fn endpoint(agent: &Agent, server: &NodeCertificate, tls: ClientTlsConfig) -> Endpoint {
    let endpoint = Endpoint::from_shared(format!("https://{}:2377", agent.host.address())).unwrap();
    let tls = tls.domain_name(node_name(server.identity().node));
    endpoint.tls_config(tls).unwrap().timeout(CALL_TIMEOUT)
}

/// Calls every RPC with and without a forwarded user, and describes each unexpected response.
async fn violations(endpoint: &Endpoint, server: Peer, client: Peer) -> Vec<String> {
    let schema = Schema::from_descriptors(FILE_DESCRIPTOR_SET);
    let mut violations = Vec::new();
    let mut channel = endpoint.connect_lazy();
    for call in schema.calls_of(&Vec::from_iter(schema.services())) {
        // A connection without a certificate is closed after two calls.
        if client == Peer::Anonymous {
            channel = endpoint.connect().await.unwrap();
        }
        for headers in [&[][..], &[("shoal-user", "root"), ("shoal-access", ADMIN_ACCESS)]] {
            let status = probe(channel.clone(), &call.path, headers).await;
            let expected = expected(&call.service, server, client, !headers.is_empty());
            if outcome(&status).as_ref() != Some(&expected) {
                violations.push(format!(
                    "{client:?} calls {} {headers:?} on {server:?}: expected {expected:?}, got {status}",
                    call.path
                ));
            }
        }
    }
    violations
}

#[test]
fn node_port_allows_each_rpc_only_to_its_intended_peers() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(2, 1);
    let (m1, w1) = (&cluster.managers[0], &cluster.workers[0]);
    let (manager, worker) = (certificate(m1, true), certificate(w1, false));
    let removed = certificate(&cluster.managers[1], true);
    cluster.managers[1].allow_error("this node was removed from the cluster");
    m1.must(&["node", "demote", "m2"]);
    until("m2 is removed", || m1.ctl(&["node", "rm", "--force", "m2"]), |output| output.code == 0);

    let clients = [
        (Peer::Anonymous, manager_client(manager.roots_pem())),
        (Peer::Worker, worker.client_config()),
        (Peer::Removed, removed.client_config()),
        (Peer::Manager, manager.client_config()),
    ];
    let servers = [(Peer::Manager, m1, &manager), (Peer::Worker, w1, &worker)].map(
        |(server, agent, certificate)| {
            let dial = |tls| endpoint(agent, certificate, tls);
            let endpoints = clients.clone().map(|(client, tls)| (client, dial(tls)));
            (server, dial(removed.client_config()), endpoints)
        },
    );
    let namespace = File::open(cluster.managers[1].host.namespace()).unwrap();
    let calls = std::thread::spawn(move || {
        setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut found = Vec::new();
        for (server, as_removed, endpoints) in servers {
            let read_blob =
                async || probe(as_removed.connect_lazy(), "/shoal.v1.Blobs/ReadBlob", &[]).await;
            until(
                "the node learns of the removal",
                || runtime.block_on(read_blob()),
                |status| status.code() == Code::PermissionDenied,
            );
            for (client, endpoint) in endpoints {
                found.extend(runtime.block_on(violations(&endpoint, server, client)));
            }
        }
        found
    });
    let found = calls.join().unwrap();
    assert!(found.is_empty(), "{}", found.join("\n"));
}
