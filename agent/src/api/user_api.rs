//! The entry point for all calls by users, whichever listener or front end received them.

use http::{Request, Response};
use shoal_rpc::auth::{Principal, authorize};
use shoal_rpc::client::Transport;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::body::Body;
use tower::Service as _;

use super::{DetachedCalls, Router};
use crate::cluster::managers::Managers;

/// Authorizes, routes and serves users' calls. Clones share state.
#[derive(Clone)]
pub(crate) struct UserApi {
    router: DetachedCalls<Router>,
    calls: TaskTracker,
    managers: Managers,
}

impl UserApi {
    pub(crate) fn new(router: Router, managers: Managers) -> Self {
        let calls = TaskTracker::new();
        Self { router: DetachedCalls::new(router, calls.clone()), calls, managers }
    }

    /// Returns the whole API, in process, with the permissions of `principal`.
    pub(crate) fn transport(&self, principal: Principal) -> Transport {
        let api = self.clone();
        Transport::from_fn(move |request| api.clone().serve(principal.clone(), request))
    }

    /// Serves one call. A handler on this node can make further calls as the same principal with
    /// [`shoal_rpc::client::Client::of_caller`].
    pub(crate) async fn serve(
        mut self,
        principal: Principal,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        request.extensions_mut().insert(self.transport(principal.clone()));
        authorize(&mut request, principal, &self.managers)?;
        let Ok(response) = self.router.call(request).await;
        Ok(response)
    }

    /// Waits for the calls that outlive their clients.
    pub(crate) async fn drain(&self) {
        self.calls.close();
        self.calls.wait().await;
    }
}
