//! Enforces a user's permissions on the manager that receives the call, wherever it is served.
//!
//! The rules are in [`shoal_core::access`]. This module applies them to gRPC bodies, ends the calls
//! of revoked and expired tokens and sessions, and records audit events.

mod audit;
mod body;
mod build_node;
mod login;
mod one_off;
mod session;
mod subject;
mod token;
mod webhook;

use std::sync::Arc;

use http::header::CONTENT_LENGTH;
use http::{Request, Response};
use shoal_core::access::{Policy, Redaction, RequestError, StackScope, Visibility};
use shoal_core::store::Store;
use shoal_proto::StatusExt as _;
use shoal_proto::v1::{Access, ErrorReason, UserRole};
use shoal_rpc::auth::{METHOD_DETAIL, User, check_role};
use shoal_rpc::client::Transport;
use shoal_rpc::framing;
use shoal_rpc::method::{Audit, Method};
use shoal_rpc::request_failure::RequestFailure;
use tonic::Status;
use tonic::body::Body;

use self::audit::AuditLog;
use self::login::ProviderCalls;
use self::session::Sessions;
use self::subject::Subject;
pub use self::token::TokenClient;
use crate::api::error::{denied_status, not_found};
use crate::leader_proxy::{LeaderProxy, MAX_REQUEST};
use crate::linearizable_read::barrier;
use crate::raft::Raft;
use crate::request_stack;

/// The checkpoint for users' calls on a manager. Clones share their state.
#[derive(Clone)]
pub struct Gate {
    raft: Raft,
    leader: LeaderProxy,
    audit: AuditLog,
    sessions: Sessions,
    provider_calls: Arc<ProviderCalls>,
}

impl Gate {
    pub(crate) fn new(raft: Raft, leader: LeaderProxy) -> Self {
        Self {
            raft,
            leader: leader.clone(),
            audit: AuditLog::new(leader.clone()),
            sessions: Sessions::new(leader),
            provider_calls: Arc::new(ProviderCalls::new()),
        }
    }

    /// Serves a call with `next`, within the permissions of `user`.
    pub async fn serve(
        &self,
        user: &User,
        request: Request<Body>,
        next: Transport,
    ) -> Response<Body> {
        let method = match Method::lookup(request.uri().path()) {
            Ok(method) => method,
            Err(status) => return status.into_http(),
        };

        let mut subject = Subject::default();
        let response = tokio::select! {
            biased;
            status = self.token_end(user), if !method.may_end_caller => Err(status),
            response = self.call(user, method, request, next, &mut subject) => response,
        };
        let response = response.unwrap_or_else(|status| match status.reason() {
            ErrorReason::PermissionRequired => {
                status.with_detail(METHOD_DETAIL, method.name).into_http()
            }
            _ => status.into_http(),
        });

        if let Some(status) = Status::from_header_map(response.headers())
            && status.reason() == ErrorReason::PermissionRequired
        {
            self.audit.record_denial(&user.author, method.name, &subject, status.message());
        }
        response
    }

    /// Authorizes, audits and forwards a call. Sets `subject` to its target, for the audit of a
    /// denial.
    async fn call(
        &self,
        user: &User,
        method: &Method,
        request: Request<Body>,
        next: Transport,
        subject: &mut Subject,
    ) -> Result<Response<Body>, Status> {
        check_role(user, method)?;
        let (mut head, mut body) = request_stack::record(&self.raft, request).await?.into_parts();
        let is_deployer = user.access.role() == UserRole::Deployer;
        let is_audited = match method.audit {
            Audit::Never => false,
            Audit::Tokens => user.token.is_some(),
            Audit::Always => true,
        };

        let is_read = method.role == UserRole::Viewer;
        let needs_current_token = !is_read || method.is_self_service;
        if user.token.is_some() && needs_current_token {
            // A manager that is cut off from the leader may have missed a revocation.
            self.check_current(&barrier(&self.raft).await?, user)?;
        }

        let mut visibility = if user.is_admin() { Visibility::Full } else { Visibility::Redacted };
        let is_generic = head.uri.path().starts_with("/grpc.");
        let is_scoped = user.access.is_limited_viewer() && !is_generic && !method.is_self_service;
        let needs_authorization = is_scoped || (is_deployer && !is_generic);
        if is_audited || needs_authorization {
            let (mut message, rest) = framing::split_first_message(body, MAX_REQUEST).await?;
            *subject = Subject::of_call(method, &head.headers, &message);
            if is_deployer {
                let store = self.raft.store();
                let policy = Policy::new(&store, &user.access).for_user(&user.author.user);
                if method.name == "RunContainer" {
                    one_off::confine(&policy, user, &mut head, &mut message)?;
                } else {
                    let checked = policy.authorize_request(method.name, is_read, &mut message);
                    visibility = checked.map_err(|error| request_status(error, user))?;
                    self.confine_builds(&store, user, method, &mut head)?;
                }
            } else if is_scoped {
                let store = self.raft.store();
                let scope = StackScope::new(&store, Some(&user.access));
                let checked = scope.authorize_request(method.name, &mut message);
                checked.map_err(|error| request_status(error, user))?;
            }
            head.headers.remove(CONTENT_LENGTH);
            body = framing::prepend_message(&message, rest);
        }
        if is_audited {
            self.audit.record_call(user, method.name, subject)?;
        }

        let redaction = match visibility {
            Visibility::Full => None,
            Visibility::Redacted if method.is_self_service => None,
            Visibility::Redacted => Redaction::of_responses(head.uri.path()),
        };

        let response = self.forward(user, Request::from_parts(head, body), next).await;
        let has_messages = !response.headers().contains_key(Status::GRPC_STATUS);
        if !has_messages {
            return Ok(response);
        }
        let response =
            if is_scoped { self.filter_response(user, method, response) } else { response };
        Ok(self.guard_response(user, method, redaction, response))
    }

    /// Sends a call to `next`, and fails its request when the user's token ends.
    async fn forward(
        &self,
        user: &User,
        request: Request<Body>,
        next: Transport,
    ) -> Response<Body> {
        if user.token.is_none() {
            return next.send(request).await;
        }
        let request = request.map(|body| body::fail_on(body, self.token_end(user)));
        // The request and the response watch the token in different tasks, and either can be first.
        let (request, failure) = RequestFailure::watch(request);
        failure.apply(next.send(request).await)
    }

    /// Removes what concerns other stacks from the response to a viewer who is limited to stacks.
    fn filter_response(
        &self,
        user: &User,
        method: &Method,
        response: Response<Body>,
    ) -> Response<Body> {
        let (raft, access, name) = (self.raft.clone(), user.access.clone(), method.name);
        let filter = move |message: &[u8]| {
            let store = raft.store();
            let filtered = StackScope::new(&store, Some(&access)).filter_response(name, message);
            filtered.map_err(invalid_response)
        };
        response.map(|body| body::map_messages(body, filter))
    }

    /// Redacts the response of the RPC at `path` on a node that has no manager. A viewer owns no
    /// objects, so the cluster state is not needed.
    #[must_use]
    pub fn redact_for_viewer(path: &str, response: Response<Body>) -> Response<Body> {
        let has_messages = !response.headers().contains_key(Status::GRPC_STATUS);
        let Some(rules) = Redaction::of_responses(path).filter(|_| has_messages) else {
            return response;
        };
        let store = Store::default();
        let access = Access::default();
        let redact = move |message: &[u8]| redacted(&Policy::new(&store, &access), rules, message);
        response.map(|body| body::map_messages(body, redact))
    }

    /// Redacts a response and ends it together with the user's token.
    fn guard_response(
        &self,
        user: &User,
        method: &Method,
        redaction: Option<&'static Redaction>,
        response: Response<Body>,
    ) -> Response<Body> {
        if redaction.is_none() && (user.token.is_none() || method.may_end_caller) {
            return response;
        }
        let raft = self.raft.clone();
        let access = user.access.clone();
        let redact = move |message: &[u8]| match redaction {
            None => Ok(Some(message.to_vec())),
            Some(rules) => redacted(&Policy::new(&raft.store(), &access), rules, message),
        };
        response.map(|body| body::map_messages(body::fail_on(body, self.token_end(user)), redact))
    }
}

fn redacted(
    policy: &Policy<'_>,
    rules: &Redaction,
    message: &[u8],
) -> Result<Option<Vec<u8>>, Status> {
    policy.redact(rules, message).map(Some).map_err(invalid_response)
}

fn invalid_response(error: prost::DecodeError) -> Status {
    Status::internal(format!("invalid response: {error}"))
}

fn request_status(error: RequestError, user: &User) -> Status {
    match error {
        RequestError::Denied(denied) => denied_status(denied, user),
        RequestError::Lookup(error) => not_found(error),
        RequestError::Decode(_) | RequestError::Setting(_) => {
            Status::invalid_argument(error.to_string())
        }
        RequestError::NoNode { .. } => Status::failed_precondition(error.to_string()),
    }
}
