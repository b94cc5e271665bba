//! The agent's inputs to [`shoal_rpc::auth`]: local users, and its view of the cluster's nodes.

use http::Request;
use shoal_proto::v1::{Author, UserRole};
use shoal_rpc::auth::{LOCAL_ADDRESS, Members, Principal, User};
use shoal_rpc::identity::NodeIdentity;
use tonic::Status;
use tonic::transport::server::UdsConnectInfo;

use crate::cluster::managers::Managers;
use crate::host::user;

/// Identifies the client of the Unix socket by its peer credentials. The socket's file mode has
/// already restricted who can connect.
pub(crate) fn local_user<B>(request: &Request<B>, node_name: &str) -> Principal {
    let peer = request.extensions().get::<UdsConnectInfo>().and_then(|info| info.peer_cred);
    let user = peer.map(|peer| user::of_process(peer.uid(), peer.pid()));
    let (node, address) = (node_name.to_owned(), LOCAL_ADDRESS.to_owned());
    let author = Author { user: user.unwrap_or_default(), node, address };
    Principal::User(User::new(author, UserRole::Admin))
}

/// Checks membership against the leader's latest report, because a worker has no store. Every peer
/// is rejected until the first report arrives.
impl Members for Managers {
    fn check_node(&self, peer: &NodeIdentity) -> Result<(), Status> {
        let id = peer.node.to_string();
        match self.membership().borrow().as_ref() {
            None => Err(Status::unavailable("this node has not reached a manager yet")),
            Some(report) if report.removed_ids.contains(&id) => {
                Err(Status::permission_denied(format!("node {id} was removed from the cluster")))
            }
            Some(_) => Ok(()),
        }
    }

    fn check_manager(&self, peer: &NodeIdentity) -> Result<(), Status> {
        match self.membership().borrow().as_ref() {
            None => Err(Status::unavailable("this node has not reached a manager yet")),
            Some(report) if report.manager_ids.contains(&peer.node.to_string()) => Ok(()),
            Some(_) => {
                Err(Status::permission_denied("only managers may access another node's resources"))
            }
        }
    }
}
