//! Authentication and authorization.
//!
//! A listener establishes the [`Principal`] of a request and calls [`authorize`] before it reads
//! the body. Routers and handlers then find the principal in the request's extensions.

mod login;
mod peer;
mod principal;
mod token;

use http::Request;
use shoal_proto::StatusExt as _;
use shoal_proto::v1::ErrorReason;
use tonic::Status;

pub use self::login::{LoginProof, LoginRequest, LoginResponse, OidcCallback};
pub use self::peer::PeerAuth;
pub use self::principal::{LOCAL_ADDRESS, Principal, User};
pub use self::token::{BearerToken, InvalidToken};
use crate::identity::NodeIdentity;
use crate::method::{Method, Permission};

/// A server's current view of the cluster's nodes. A certificate alone is not enough, because it
/// stays valid after its node is demoted or removed.
pub trait Members: Send + Sync {
    /// Checks that the server may answer `peer` at all, whatever it asks for.
    ///
    /// # Errors
    /// Returns the status with which to reject the request.
    fn check_contact(&self, _peer: &NodeIdentity) -> Result<(), Status> {
        Ok(())
    }

    /// Checks that `peer` is still a node of the cluster.
    ///
    /// # Errors
    /// Returns the status with which to reject the request.
    fn check_node(&self, peer: &NodeIdentity) -> Result<(), Status>;

    /// Checks that `peer` is currently a manager.
    ///
    /// # Errors
    /// Returns the status with which to reject the request.
    fn check_manager(&self, peer: &NodeIdentity) -> Result<(), Status>;
}

/// Checks `request` against the method table, attaches `principal` to it and returns its method.
///
/// # Errors
/// Fails if the method is unknown or `principal` may not call it.
pub fn authorize<B>(
    request: &mut Request<B>,
    principal: Principal,
    members: &dyn Members,
) -> Result<&'static Method, Status> {
    use Permission::{Join, LocalOperator, Manager, Node, Operator};

    let method = Method::lookup(request.uri().path())?;
    match (&principal, method.permission) {
        (Principal::Anonymous | Principal::Node(_), Join) => {}
        (Principal::User(user), Operator | LocalOperator)
        | (Principal::ForwardedUser(user), Operator) => check_role(user, method)?,
        (Principal::Node(peer), Node) => members.check_node(peer)?,
        (Principal::Node(peer), Manager | Operator) => members.check_manager(peer)?,
        (Principal::Anonymous, _) => return Err(certificate_required()),
        _ => {
            let message = format!("permission denied: this client may not call {}", method.name);
            return Err(Status::permission_denied(message));
        }
    }
    request.extensions_mut().insert(principal);
    Ok(method)
}

/// The detail of a denial that names the refused method, for which a client can show its own term.
pub const METHOD_DETAIL: &str = "method";

/// Checks that the role of `user` is sufficient for `method`.
///
/// # Errors
/// Returns `PermissionDenied` with the role that is needed.
pub fn check_role(user: &User, method: &Method) -> Result<(), Status> {
    let (role, needed) = (user.access.role(), method.role);
    if role >= needed {
        return Ok(());
    }
    let message = format!(
        "permission denied: {} needs the {needed} role, and {} has the {role} role",
        method.name, user.author.user
    );
    let reason = ErrorReason::PermissionRequired;
    let denial =
        Status::permission_denied(message).with_object(reason, "role", &needed.to_string());
    Err(denial.with_detail(METHOD_DETAIL, method.name))
}

/// Returns the node that sent an authorized request.
///
/// # Errors
/// Returns `Unauthenticated` if the request's principal is not a node.
pub fn calling_node<T>(request: &tonic::Request<T>) -> Result<NodeIdentity, Status> {
    match request.extensions().get::<Principal>() {
        Some(Principal::Node(identity)) => Ok(identity.clone()),
        _ => Err(certificate_required()),
    }
}

fn certificate_required() -> Status {
    Status::unauthenticated("a node certificate is required")
}
