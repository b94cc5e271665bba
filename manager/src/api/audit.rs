//! Handler of the `Audit` service.

use std::time::SystemTime;

use shoal_core::access::user::link;
use shoal_core::access::{oidc, session};
use shoal_core::store::Token;
use shoal_core::view;
use shoal_proto::TokenId;
use shoal_proto::v1::audit_server::Audit;
use shoal_proto::v1::{
    self, RecordAuditEventsRequest, RecordAuditEventsResponse, RecordLoginRequest,
    RecordLoginResponse, RecordLogoutRequest, RecordLogoutResponse,
};
use tonic::{Request, Response, Status};

use super::Api;
use super::users::{oidc_status, user_status};

#[tonic::async_trait]
impl Audit for Api {
    async fn record_audit_events(
        &self,
        request: Request<RecordAuditEventsRequest>,
    ) -> Result<Response<RecordAuditEventsResponse>, Status> {
        let events = request.into_inner().events;
        let recorded = self.change(|store, _, changes| {
            for event in &events {
                changes.record_event(view::audit_event(store, event.clone()));
            }
            Ok(RecordAuditEventsResponse {})
        });
        Ok(Response::new(recorded.await?.0))
    }

    async fn record_login(
        &self,
        request: Request<RecordLoginRequest>,
    ) -> Result<Response<RecordLoginResponse>, Status> {
        let RecordLoginRequest { token_id, session } = request.into_inner();
        let new = session.unwrap_or_default();
        self.change_sessions(&token_id, |token, now| {
            session::add(&mut token.sessions, new.clone(), now)
        })
        .await?;
        Ok(Response::new(RecordLoginResponse {}))
    }

    async fn record_link_login(
        &self,
        request: Request<v1::RecordLinkLoginRequest>,
    ) -> Result<Response<v1::RecordLinkLoginResponse>, Status> {
        let v1::RecordLinkLoginRequest { code, session } = request.into_inner();
        let redeemed = self.change_token(|store, context, changes| {
            let user = link::redeem(store, &code, session.clone().unwrap_or_default(), context.now);
            changes.update(context, user.map_err(user_status)?);
            Ok(v1::RecordLinkLoginResponse {})
        });
        Ok(Response::new(redeemed.await?.0))
    }

    async fn record_oidc_login(
        &self,
        request: Request<v1::RecordOidcLoginRequest>,
    ) -> Result<Response<v1::RecordOidcLoginResponse>, Status> {
        let request = request.into_inner();
        let recorded = self.change_token(|store, context, changes| {
            oidc::log_in(store, context, changes, &request).map_err(oidc_status)
        });
        let token_id = recorded.await?.0.map(|id| id.to_string()).unwrap_or_default();
        Ok(Response::new(v1::RecordOidcLoginResponse { token_id }))
    }

    async fn record_session_use(
        &self,
        request: Request<v1::RecordSessionUseRequest>,
    ) -> Result<Response<v1::RecordSessionUseResponse>, Status> {
        let v1::RecordSessionUseRequest { token_id, session } = request.into_inner();
        let used = session.unwrap_or_default();
        self.change_sessions(&token_id, |token, now| session::record_use(token, &used, now))
            .await?;
        Ok(Response::new(v1::RecordSessionUseResponse {}))
    }

    async fn record_logout(
        &self,
        request: Request<RecordLogoutRequest>,
    ) -> Result<Response<RecordLogoutResponse>, Status> {
        let RecordLogoutRequest { token_id, session } = request.into_inner();
        let ended = session.unwrap_or_default();
        self.change_sessions(&token_id, |token, now| {
            session::remove(&mut token.sessions, &ended, now)
        })
        .await?;
        Ok(Response::new(RecordLogoutResponse {}))
    }
}

impl Api {
    /// Edits the sessions of a token, unless it has been revoked.
    async fn change_sessions(
        &self,
        token_id: &str,
        edit: impl Fn(&mut Token, SystemTime),
    ) -> Result<(), Status> {
        let id = token_id.parse::<TokenId>();
        let id = id.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let changed = self.change_token(|store, context, changes| {
            let Some(old) = store.token(id) else { return Ok(()) };
            let mut new = Token::clone(old);
            edit(&mut new, context.now);
            if new != **old {
                changes.update(context, new);
            }
            Ok(())
        });
        changed.await.map(drop)
    }
}
