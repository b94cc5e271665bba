//! Middleware for services on the node port.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::Either;
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use super::principal::forwarded_user;
use super::{Members, Principal, authorize, certificate_required};
use crate::identity::NodeIdentity;

/// Authenticates each request by its client certificate and authorizes it.
#[derive(Clone)]
pub struct PeerAuth<S> {
    inner: S,
    cluster: Arc<str>,
    members: Arc<dyn Members>,
}

impl<S> PeerAuth<S> {
    /// Protects `inner`, a service of the cluster with ID `cluster`.
    pub fn new(inner: S, cluster: &str, members: impl Members + 'static) -> Self {
        Self { inner, cluster: cluster.into(), members: Arc::new(members) }
    }

    fn authenticate(&self, request: &Request<Body>) -> Result<Principal, Status> {
        let peer = NodeIdentity::of_peer(request.extensions(), &self.cluster)?;
        let Some(user) = forwarded_user(request.headers()) else {
            return Ok(peer.map_or(Principal::Anonymous, Principal::Node));
        };
        // Only a current manager may act on behalf of a user.
        self.members.check_manager(&peer.ok_or_else(certificate_required)?)?;
        Ok(Principal::ForwardedUser(user))
    }
}

impl<S> Service<Request<Body>> for PeerAuth<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let principal = self.authenticate(&request);
        match principal.and_then(|principal| authorize(&mut request, principal, &*self.members)) {
            Ok(_) => Either::Left(self.inner.call(request)),
            Err(status) => Either::Right(ready(Ok(status.into_http()))),
        }
    }
}
