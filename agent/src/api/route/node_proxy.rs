//! What other nodes have, for people here: a request whose address names a node, `http://ID.node`, is passed on to
//! that one. Managers alone do so, as they alone may reach into other nodes.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use http::{Request, Response, Uri};
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use crate::api::{Reach, Visitors};

/// What such an address ends with.
const NODE: &str = ".node";

/// This node's services, or those of the node that a request is for.
#[derive(Clone)]
pub(crate) struct Elsewhere<S> {
    here: S,
    reach: Reach,
}

impl<S> Elsewhere<S> {
    pub(crate) fn new(here: S, reach: Reach) -> Self {
        Self { here, reach }
    }
}

/// The id of the node that a request is for. What is the cluster's is answered alike everywhere.
fn meant(uri: &Uri) -> Option<&str> {
    uri.host()?.strip_suffix(NODE).filter(|_| Visitors::expect(uri.path()))
}

impl<S> Service<Request<Body>> for Elsewhere<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.here.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let node = meant(request.uri()).filter(|node| !self.reach.is_here(node));
        let Some(node) = node.map(str::to_owned) else {
            return Box::pin(self.here.call(request));
        };
        let reach = self.reach.clone();
        Box::pin(async move {
            Ok(reach.to_node(&node, request).await.unwrap_or_else(Status::into_http))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_name_a_node() {
        for (uri, node) in [
            ("http://agent/shoal.v1.Images/ListImages", None),
            ("http://abc.node/shoal.v1.Images/ListImages", Some("abc")),
            ("http://abc.node/shoal.v1.Builds/ListBuildCache", Some("abc")),
            ("http://abc.node/shoal.v1.Control/ListNodes", None),
            ("/shoal.v1.Images/ListImages", None),
        ] {
            assert_eq!(meant(&uri.parse().unwrap()), node, "{uri}");
        }
    }
}
