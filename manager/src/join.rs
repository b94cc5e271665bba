//! Issues certificates to joining hosts and to nodes that renew their certificate.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_core::dispatch::status_validation;
use shoal_core::node::{
    REJOIN_HINT, RESET_HINT, check_manager_limit, raft_id, readmitted_key, serialize_role_change,
};
use shoal_core::rules::encryption;
use shoal_core::rules::settings::Settings;
use shoal_core::store::{Node, Store};
use shoal_proto::NodeId;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::node_ca_client::NodeCaClient;
use shoal_proto::v1::node_ca_server;
use shoal_proto::v1::{
    Author, ClusterState, GetRootRequest, GetRootResponse, IssueCertificateRequest,
    IssueCertificateResponse, NodeRole, NodeSpec, ReadmissionProof,
};
use shoal_rpc::auth::calling_node;
use shoal_rpc::identity::NodeIdentity;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use crate::bootstrap::{joined, secret};
use crate::ca::{CLOCK_SKEW, ClusterCa, JoinToken, is_same_secret, is_signed_by};
use crate::linearizable_read::{self, no_leader};
use crate::peers::Peers;
use crate::raft::Raft;
use crate::throttle::Throttle;
use crate::transaction;

/// Maximum size in bytes of a request, which may be unauthenticated.
pub(crate) const MAX_REQUEST: usize = 8 << 10;
/// Metadata key that marks a request as forwarded by another manager.
const FORWARDED_KEY: &str = "shoal-passed-on";
/// Rate limit cost of a certificate ([`shoal_core::dispatch::rate_limit`]): a burst of 100, then 20
/// per second.
const CERTIFICATE_COST: Duration = Duration::from_millis(50);
/// Rate limit cost of fetching the root certificate before joining.
const ROOT_COST: Duration = Duration::from_millis(5);

/// Rate limit key for certificate requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Requester {
    Node(NodeId),
    /// Joining hosts, identified by source address.
    Address(IpAddr),
}

/// The node CA service. Clones share their state.
#[derive(Clone)]
pub(crate) struct NodeCa {
    raft: Raft,
    peers: Peers,
    throttle: Arc<Throttle<Requester>>,
}

impl NodeCa {
    pub(crate) fn new(raft: Raft, peers: Peers) -> Self {
        Self { raft, peers, throttle: Arc::default() }
    }

    /// Rate-limits the caller and returns its node ID if it is renewing. Returns `None` for a host
    /// that joins with a token or asks to be readmitted.
    async fn throttle_caller(
        &self,
        identity: Result<NodeIdentity, Status>,
        address: Option<IpAddr>,
        renews: bool,
    ) -> Result<Option<NodeId>, Status> {
        let (caller, requester) = match identity {
            identity if renews => {
                let node = identity?.node;
                (Some(node), Some(Requester::Node(node)))
            }
            // A forwarding manager has already rate-limited the original client.
            Ok(identity) if identity.role == NodeRole::Manager => (None, None),
            _ => (None, address.map(Requester::Address)),
        };
        if let Some(requester) = requester {
            self.throttle.admit(requester, CERTIFICATE_COST).await?;
        }
        Ok(caller)
    }

    /// Returns the join token for `role`, rotating it first if requested. Must run on the leader.
    pub(crate) async fn token(
        &self,
        role: NodeRole,
        rotate: bool,
        author: Option<&Author>,
    ) -> Result<JoinToken, Status> {
        let store = linearizable_read::barrier(&self.raft).await?;
        let decided =
            transaction::commit_for(author, &self.raft, store, |store, context, changes| {
                let mut cluster = (**store.cluster().ok_or_else(not_bootstrapped)?).clone();
                if rotate {
                    *secret_of(&mut cluster.state, role) = secret(context.bits());
                    changes.update(context, cluster.clone());
                }
                token(&cluster.state, role)
            });
        Ok(decided.await?.0)
    }

    /// Validates the join token and adds the new node to the store.
    async fn add_node(&self, request: &IssueCertificateRequest) -> Result<(Node, Store), Status> {
        let IssueCertificateRequest { token, node_name: name, address, .. } = request;
        let token: JoinToken =
            token.parse().map_err(|error| Status::invalid_argument(format!("{error}")))?;
        let role_in = |store: &Store| {
            let state = &store.cluster().ok_or_else(not_bootstrapped)?.state;
            role_of(state, &token).ok_or_else(|| {
                Status::permission_denied(
                    "the join token is invalid or has been rotated; get the current token with \
                     \"ctl cluster join-token\" on a manager",
                )
            })
        };

        // Check the token locally first, so that unauthenticated clients cause no Raft work.
        role_in(&self.raft.store())?;
        let store = linearizable_read::barrier(&self.raft).await?;

        transaction::commit(&self.raft, store, |store, context, changes| {
            let role = role_in(store)?;
            check_protocol(store, request.protocol, role)?;
            encryption::check_join(store, request.lacks_wireguard)
                .map_err(|error| Status::failed_precondition(error.to_string()))?;
            let id = NodeId::from_random(context.bits());
            let name = unique_name(store, name, id)?;
            status_validation::check_name("the address", address)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;

            let mut spec = NodeSpec { name, ..NodeSpec::default() };
            spec.set_role(role);
            let member_id = match role {
                NodeRole::Worker => None,
                NodeRole::Manager => {
                    check_manager_limit(store)
                        .map_err(|error| Status::failed_precondition(error.to_string()))?;
                    serialize_role_change(store, context, changes);
                    Some(raft_id(context.bits()))
                }
            };

            let mut node = joined(id, spec, member_id, address);
            node.description.protocol = request.protocol;
            changes.create(context, node.clone());
            Ok(node)
        })
        .await
    }

    /// Returns the worker that has signed `csr_pem`, if an admin has readmitted it. The caller is
    /// not authenticated, so all refusals are alike.
    async fn readmitted_node(
        &self,
        proof: &ReadmissionProof,
        csr_pem: &str,
    ) -> Result<(Node, Store), Status> {
        let refusal = || {
            Status::permission_denied(format!(
                "this node's certificate is not valid, and no admin has readmitted the node with \
                 this key; run \"ctl node reclaim NODE\" on a manager. If the node was removed or \
                 that fails, {RESET_HINT}; {REJOIN_HINT}"
            ))
        };
        let id: NodeId = proof.node_id.parse().map_err(|_| refusal())?;
        let node_in = |store: &Store| {
            let node = store.node(id)?;
            let key = readmitted_key(node, SystemTime::now())?;
            is_signed_by(key, csr_pem, proof).then_some(Node::clone(node))
        };

        // Check the proof locally first, so that unauthenticated clients cause no Raft work.
        node_in(&self.raft.store()).ok_or_else(refusal)?;
        let store = linearizable_read::barrier(&self.raft).await?;
        let node = node_in(&store).ok_or_else(refusal)?;

        tracing::info!(node.id = %node.id, "readmitting a node whose certificate is not valid");
        Ok((node, store))
    }

    /// Forwards a join request to the leader, because joining writes to the store.
    async fn forward_to_leader(
        &self,
        request: IssueCertificateRequest,
    ) -> Result<Response<IssueCertificateResponse>, Status> {
        let address = self.peers.leader_address().ok_or_else(|| no_leader(&self.raft))?;
        let channel = self.peers.pooled(&address).await;
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut request = Request::new(request);
        request.metadata_mut().insert(FORWARDED_KEY, MetadataValue::from_static("1"));
        let response = NodeCaClient::new(channel).issue_certificate(request).await;
        response.inspect_err(|_| self.peers.evict(&address))
    }
}

fn token(state: &ClusterState, role: NodeRole) -> Result<JoinToken, Status> {
    let ca = ClusterCa::from_state(state).map_err(|error| Status::internal(error.to_string()))?;
    let secret = match role {
        NodeRole::Worker => &state.worker_secret,
        NodeRole::Manager => &state.manager_secret,
    };
    JoinToken::new(ca.root_pem(), secret).map_err(|error| Status::internal(error.to_string()))
}

fn secret_of(state: &mut ClusterState, role: NodeRole) -> &mut String {
    match role {
        NodeRole::Worker => &mut state.worker_secret,
        NodeRole::Manager => &mut state.manager_secret,
    }
}

/// Returns the role that the token grants, or `None` if the token is invalid.
fn role_of(state: &ClusterState, token: &JoinToken) -> Option<NodeRole> {
    let has_secret = |secret: &str| !secret.is_empty() && is_same_secret(secret, token.secret());
    match (has_secret(&state.worker_secret), has_secret(&state.manager_secret)) {
        (true, _) => Some(NodeRole::Worker),
        (_, true) => Some(NodeRole::Manager),
        _ => None,
    }
}

fn not_bootstrapped() -> Status {
    Status::unavailable("the cluster is being set up; try again")
}

/// Validates the name that the new node `id` asks for, and returns the name that it gets.
fn unique_name(store: &Store, name: &str, id: NodeId) -> Result<String, Status> {
    if name.is_empty() || name.len() > 128 || name.contains(char::is_control) {
        return Err(Status::invalid_argument(
            "invalid node name: expected 1 to 128 bytes of printable characters",
        ));
    }
    // Shorter names would match ID prefixes by chance.
    if name.len() >= 3 && store.nodes().any(|node| node.id.to_string().starts_with(name)) {
        return Err(Status::already_exists(format!(
            "node name {name:?} is a prefix of another node's ID; start the agent with another \
             --name"
        )));
    }
    match store.nodes().find(|node| node.spec.name == name) {
        // The host may be rejoining. Only an operator can give it the name and the volumes.
        Some(other) if shoal_core::volume::awaits_host(store, other) => Ok(format!("{name}-{id}")),
        Some(other) => Err(Status::already_exists(format!(
            "a node named {name:?} is already in the cluster ({}); start the agent with another \
             --name, or remove the old node with \"ctl node rm {name}\"",
            other.status.state()
        ))),
        None => Ok(name.to_owned()),
    }
}

/// Rejects hosts whose clock is off by more than an hour. They could reject a new certificate or
/// accept an expired one.
fn check_clock(request: &IssueCertificateRequest) -> Result<(), Status> {
    let Some(theirs) = request.now.as_ref().map(system_time) else { return Ok(()) };
    let ours = SystemTime::now();
    let skew = ours.duration_since(theirs).or_else(|_| theirs.duration_since(ours));
    let skew = skew.unwrap_or_default();
    if skew <= CLOCK_SKEW {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "the clocks of this host and the manager are {} s apart, more than the {} s that \
         certificates allow; synchronize them, for example with NTP",
        skew.as_secs(),
        CLOCK_SKEW.as_secs()
    )))
}

/// Checks that an agent with the given protocol version may have `role`.
pub(crate) fn check_protocol(store: &Store, protocol: u32, role: NodeRole) -> Result<(), Status> {
    shoal_core::rules::version::check_node(store, protocol, role)
        .map_err(|error| Status::failed_precondition(error.to_string()))
}

#[tonic::async_trait]
impl node_ca_server::NodeCa for NodeCa {
    async fn get_root(
        &self,
        request: Request<GetRootRequest>,
    ) -> Result<Response<GetRootResponse>, Status> {
        if let Some(from) = request.remote_addr() {
            self.throttle.admit(Requester::Address(from.ip()), ROOT_COST).await?;
        }
        let store = self.raft.store();
        let cluster = store.cluster().ok_or_else(not_bootstrapped)?;
        let ca = ClusterCa::from_state(&cluster.state);
        let ca = ca.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(GetRootResponse { root_pem: ca.root_pem().to_owned() }))
    }

    async fn issue_certificate(
        &self,
        request: Request<IssueCertificateRequest>,
    ) -> Result<Response<IssueCertificateResponse>, Status> {
        let renews = request.get_ref().token.is_empty() && request.get_ref().readmission.is_none();
        let address = request.remote_addr().map(|address| address.ip());
        let caller = self.throttle_caller(calling_node(&request), address, renews).await?;
        let forwarded = request.metadata().contains_key(FORWARDED_KEY);
        let request = request.into_inner();
        check_clock(&request)?;

        let (node, store) = match (caller, &request.readmission) {
            (Some(caller), _) => {
                let store = linearizable_read::barrier(&self.raft).await?;
                let node = store.node(caller).ok_or_else(|| missing(&store, caller))?;
                ((**node).clone(), store)
            }
            (None, Some(proof)) => self.readmitted_node(proof, &request.csr_pem).await?,
            (None, None) if self.raft.is_leader() => self.add_node(&request).await?,
            // Prevent a forwarding loop between two managers that each consider the other the
            // leader.
            (None, None) if forwarded => return Err(no_leader(&self.raft)),
            (None, None) => return self.forward_to_leader(request).await,
        };

        let state = &store.cluster().ok_or_else(not_bootstrapped)?.state;
        let ca =
            ClusterCa::from_state(state).map_err(|error| Status::internal(error.to_string()))?;
        let validity = Settings::from_store(&store).certificate_validity;
        let certificate = ca
            .sign(&request.csr_pem, node.id, node.effective_role(), validity, SystemTime::now())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;

        tracing::info!(node.id = %node.id, "certificate issued");
        Ok(Response::new(IssueCertificateResponse {
            certificate_pem: certificate,
            root_pem: ca.roots_pem().to_owned(),
            node_id: node.id.to_string(),
            cluster_id: ca.cluster().to_owned(),
            raft_id: node.raft_id.map_or(0, |id| id.get()),
            epoch: state.epoch,
        }))
    }
}

/// Returns the error for an authenticated node that is not in the store. Removed nodes are
/// remembered until their certificates expire. An unknown node must therefore have joined after
/// this manager's state was saved, unless the cluster was recovered without it, and must not be
/// told to abandon its tasks.
pub(crate) fn missing(store: &Store, node: NodeId) -> Status {
    let was_recovered = store.cluster().is_some_and(|cluster| cluster.state.epoch > 0);
    if was_recovered || is_removed(store, node) {
        return removed(node);
    }
    Status::failed_precondition(format!(
        "node {node} belongs to this cluster but is unknown to this manager, whose data was \
         restored from before the node joined; wipe the manager and rejoin it"
    ))
}

/// Returns whether the node is on the cluster's list of removed nodes.
pub(crate) fn is_removed(store: &Store, node: NodeId) -> bool {
    let id = node.to_string();
    store
        .cluster()
        .is_some_and(|cluster| cluster.state.removed.iter().any(|removed| removed.id == id))
}

/// Returns the error that tells a node that it was removed from the cluster.
pub(crate) fn removed(node: NodeId) -> Status {
    let mut status = Status::permission_denied(format!(
        "node {node} was removed from the cluster; to join again, {RESET_HINT}; {REJOIN_HINT}"
    ));
    status.metadata_mut().insert("shoal-removed", MetadataValue::from_static("1"));
    status
}
