//! Handler of the `Audit` service.

use std::time::SystemTime;

use shoal_core::access::session;
use shoal_core::store::Token;
use shoal_proto::TokenId;
use shoal_proto::v1::audit_server::Audit;
use shoal_proto::v1::{
    RecordAuditEventsRequest, RecordAuditEventsResponse, RecordLoginRequest, RecordLoginResponse,
    RecordLogoutRequest, RecordLogoutResponse, TokenSession,
};
use tonic::{Request, Response, Status};

use super::Api;

#[tonic::async_trait]
impl Audit for Api {
    async fn record_audit_events(
        &self,
        request: Request<RecordAuditEventsRequest>,
    ) -> Result<Response<RecordAuditEventsResponse>, Status> {
        let events = request.into_inner().events;
        let recorded = self.change(|_, _, changes| {
            events.iter().for_each(|event| changes.record_event(event.clone()));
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
        self.change_sessions(&token_id, |all, now| session::add(all, new.clone(), now)).await?;
        Ok(Response::new(RecordLoginResponse {}))
    }

    async fn record_logout(
        &self,
        request: Request<RecordLogoutRequest>,
    ) -> Result<Response<RecordLogoutResponse>, Status> {
        let RecordLogoutRequest { token_id, session } = request.into_inner();
        let ended = session.unwrap_or_default();
        self.change_sessions(&token_id, |all, now| session::remove(all, &ended, now)).await?;
        Ok(Response::new(RecordLogoutResponse {}))
    }
}

impl Api {
    /// Edits the sessions of a token, unless it has been revoked.
    async fn change_sessions(
        &self,
        token_id: &str,
        edit: impl Fn(&mut Vec<TokenSession>, SystemTime),
    ) -> Result<(), Status> {
        let id = token_id.parse::<TokenId>();
        let id = id.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let changed = self.change_token(|store, context, changes| {
            let Some(old) = store.token(id) else { return Ok(()) };
            let mut new = Token::clone(old);
            edit(&mut new.sessions, context.now);
            if new != **old {
                changes.update(context, new);
            }
            Ok(())
        });
        changed.await.map(drop)
    }
}
