//! The entry point for all calls by users, whichever listener or front end received them.

use std::net::IpAddr;

use futures_util::FutureExt as _;
use http::{HeaderMap, Request, Response};
use shoal_manager::{Gate, TokenClient};
use shoal_proto::StatusExt as _;
use shoal_proto::v1::{ErrorReason, UserRole};
use shoal_rpc::auth::{BearerToken, LoginRequest, LoginResponse, Principal, authorize};
use shoal_rpc::client::Transport;
use shoal_rpc::trace::{self, RequestTrace};
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::body::Body;
use tower::Service as _;

use super::{DetachedCalls, Router};
use crate::cluster::managers::Managers;
use crate::cluster::role::{Role, RoleHandle};
use crate::metrics::ApiCalls;

/// Authorizes, routes and serves users' calls. Clones share state.
#[derive(Clone)]
pub(crate) struct UserApi {
    router: DetachedCalls<Router>,
    calls: TaskTracker,
    managers: Managers,
    role: RoleHandle,
    node_name: String,
    metrics: ApiCalls,
}

impl UserApi {
    pub(crate) fn new(
        router: Router,
        managers: Managers,
        role: RoleHandle,
        node_name: String,
    ) -> Self {
        let calls = TaskTracker::new();
        Self {
            router: DetachedCalls::new(router, calls.clone()),
            calls,
            managers,
            role,
            node_name,
            metrics: ApiCalls::default(),
        }
    }

    /// Returns the counters of all calls, including those that were denied.
    pub(crate) fn metrics(&self) -> ApiCalls {
        self.metrics.clone()
    }

    /// Returns the whole API, in process, with the permissions of `principal`.
    pub(crate) fn transport(&self, principal: Principal) -> Transport {
        let api = self.clone();
        Transport::from_fn(move |request| api.clone().serve(principal.clone(), request))
    }

    /// Returns the whole API for a client at `address` that sends a bearer token.
    pub(crate) fn bearer(&self, address: IpAddr) -> Transport {
        let api = self.clone();
        Transport::from_fn(move |request| {
            let api = api.clone();
            let (head, body) = request.into_parts();
            let trace = RequestTrace::of_call(head.uri.path(), None);
            let call = api.metrics().start(head.uri.path()).measure(async move {
                let user =
                    api.gate().await?.authenticate(&head.headers, api.client(address)).await?;
                let principal = Principal::User(user);
                trace::record_caller(&principal);
                api.check_and_route(principal, Request::from_parts(head, body)).await
            });
            trace.serve(Box::pin(call)).map(Ok)
        })
    }

    /// Serves a step of a browser's login. See [`Gate::log_in`].
    pub(crate) async fn log_in(
        &self,
        request: LoginRequest,
        address: IpAddr,
    ) -> Result<LoginResponse, Status> {
        self.gate().await?.log_in(request, self.client(address)).await
    }

    /// Ends a dashboard session. See [`Gate::log_out`].
    pub(crate) async fn log_out(
        &self,
        session: &BearerToken,
        address: IpAddr,
    ) -> Result<(), Status> {
        self.gate().await?.log_out(session, self.client(address)).await
    }

    fn client(&self, address: IpAddr) -> TokenClient<'_> {
        TokenClient { node: &self.node_name, address }
    }

    /// Returns whether `headers` carry a token that this manager knows to be valid.
    pub(crate) async fn has_valid_token(&self, headers: &HeaderMap) -> bool {
        self.gate().await.is_ok_and(|gate| gate.has_valid_token(headers))
    }

    /// Returns the gate of the manager on this node, or why it has none.
    pub(crate) async fn gate(&self) -> Result<Gate, Status> {
        let (reason, message) = match self.role.current().await {
            Role::Manager(manager) => return Ok(manager.gate.clone()),
            Role::Locked => (ErrorReason::ManagerLocked, "this manager is locked"),
            Role::Worker | Role::Unknown => (ErrorReason::NotManager, "this node is not a manager"),
        };
        Err(Status::unavailable(format!("{message}; use another manager")).with_reason(reason))
    }

    /// Serves one call. A handler on this node can make further calls as the same principal with
    /// [`shoal_rpc::client::Client::of_caller`].
    pub(crate) async fn serve(
        self,
        principal: Principal,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let timer = self.metrics().start(request.uri().path());
        let trace = RequestTrace::of_call(request.uri().path(), Some(&principal));
        Ok(trace.serve(Box::pin(timer.measure(self.check_and_route(principal, request)))).await)
    }

    /// Validates the request and routes it, through the manager's [`Gate`] if this node runs one.
    async fn check_and_route(
        self,
        principal: Principal,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let user = principal.user().cloned();
        let user = user.ok_or_else(|| Status::unauthenticated("the caller is not a user"))?;
        let mut request = shoal_rpc::newer_client::check(request).await?;

        // Only a permitted call has its lists checked. Any other call is denied and audited below,
        // whatever its message contains.
        let is_permitted = authorize(&mut request, principal.clone(), &self.managers).is_ok();
        if is_permitted {
            request = shoal_rpc::limit::lists::check_request(request).await?;
        }

        let gate = match self.role.running() {
            Some(manager) => manager.gate.clone(),
            // Local admins and viewers have permissions that do not depend on the cluster state.
            None if user.is_admin() && user.token.is_none() => {
                return self.route(principal, request).await;
            }
            None if user.access.role() == UserRole::Viewer && user.token.is_none() => {
                let path = request.uri().path().to_owned();
                return Ok(Gate::redact_for_viewer(&path, self.route(principal, request).await?));
            }
            None => self.gate().await?,
        };
        let next =
            Transport::from_fn(move |request| self.clone().route(principal.clone(), request));
        Ok(gate.serve(&user, request, next).await)
    }

    async fn route(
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
