//! Middleware for services on the node port.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use super::principal::forwarded_user;
use super::{Members, Principal, authorize, certificate_required};
use crate::identity::NodeIdentity;
use crate::newer_client;
use crate::trace::RequestTrace;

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
        peer.iter().try_for_each(|peer| self.members.check_contact(peer))?;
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
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let principal = self.authenticate(&request);
        let trace = RequestTrace::of_call(request.uri().path(), principal.as_ref().ok());
        let method =
            principal.and_then(|principal| authorize(&mut request, principal, &*self.members));
        // Call the instance that has been polled for readiness.
        let clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, clone);
        let call = Box::pin(async move {
            method?;
            let request = newer_client::check(request).await?;
            let Ok(response) = inner.call(request).await;
            Ok(response)
        });
        Box::pin(async move { Ok(trace.serve(call).await) })
    }
}
