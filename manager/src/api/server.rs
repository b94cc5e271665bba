//! Dispatches a user's request to the gRPC service that its path names, on behalf of the request's
//! principal.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use http::{Request, Response};
use shoal_proto::v1;
use shoal_rpc::auth::Principal;
use tonic::Status;
use tonic::body::Body;
use tower::{Service, ServiceExt};

use super::Api;
use super::consent::Intent;
use crate::leader_proxy::MAX_REQUEST;
use crate::request_stack;

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

/// Generates `dispatch` from the servers whose traits [`Api`] implements.
macro_rules! services {
    ($($module:ident::$server:ident,)*) => {
        fn dispatch(api: Api, request: Request<Body>) -> ResponseFuture {
            match request.uri().path().split('/').nth(1) {
                $(Some(v1::$module::SERVICE_NAME) => {
                    let server = v1::$module::$server::new(api);
                    Box::pin(server.max_decoding_message_size(MAX_REQUEST).oneshot(request))
                })*
                _ => Box::pin(async {
                    Ok(Status::unimplemented("managers do not serve this method").into_http())
                }),
            }
        }
    };
}

services! {
    alerts_server::AlertsServer,
    audit_server::AuditServer,
    backup_policies_server::BackupPoliciesServer,
    backup_runs_server::BackupRunsServer,
    configs_server::ConfigsServer,
    control_server::ControlServer,
    git_sources_server::GitSourcesServer,
    ingress_server::IngressServer,
    recovery_server::RecoveryServer,
    stacks_server::StacksServer,
    secrets_server::SecretsServer,
    tokens_server::TokensServer,
    users_server::UsersServer,
}

/// The manager's user-facing services. Each change is attributed to the request's author.
#[derive(Clone)]
pub(crate) struct AttributedApi(pub(crate) Api);

impl Service<Request<Body>> for AttributedApi {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let user = request.extensions().get::<Principal>().and_then(Principal::user);
        let api = match Intent::of(&request) {
            Ok(intent) => self.0.with_user(user.cloned()).with_intent(intent),
            Err(status) => return Box::pin(async move { Ok(status.into_http()) }),
        };
        let is_forwarded = matches!(request.extensions().get(), Some(Principal::ForwardedUser(_)));
        Box::pin(async move {
            let _ticket = api.keep_ticket();
            if !is_forwarded {
                return dispatch(api, request).await;
            }
            // A forwarded request has passed the gate of another manager, and has a new span here.
            match request_stack::record(&api.shared.raft, request).await {
                Ok(request) => dispatch(api, request).await,
                Err(status) => Ok(status.into_http()),
            }
        })
    }
}
