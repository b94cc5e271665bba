//! Handlers of the `Tokens` service.

use std::sync::Arc;

use shoal_core::access::token::{self, TokenError};
use shoal_core::git_source::left_by_admin;
use shoal_core::store::{Meta, Object, Store, Token};
use shoal_proto::api::time::{std_duration, timestamp};
use shoal_proto::v1::tokens_server::Tokens;
use shoal_proto::v1::{self, ErrorReason};
use shoal_proto::{StatusExt as _, TokenId};
use shoal_rpc::auth::BearerToken;
use tonic::{Request, Response, Status};

use super::Api;
use super::error::not_found;
use crate::ca::{ClusterCa, ca_digests};

/// Returns the digest of the root CA that a new token pins.
pub(crate) fn ca_digest(store: &Store) -> Result<String, Status> {
    let ca = store.cluster().and_then(|cluster| ClusterCa::from_state(&cluster.state).ok());
    let digest = ca.and_then(|ca| ca_digests(ca.root_pem()).into_iter().next());
    digest.ok_or_else(|| Status::unavailable("the cluster has no CA yet"))
}

pub(super) fn invalid(error: TokenError) -> Status {
    match error {
        TokenError::Changed => Status::failed_precondition(error.to_string()),
        _ => Status::invalid_argument(error.to_string()),
    }
}

#[tonic::async_trait]
impl Tokens for Api {
    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::CreateTokenResponse>, Status> {
        let v1::CreateTokenRequest { name, access, expires_in } = request.into_inner();
        let access = token::validate(&name, access.unwrap_or_default()).map_err(invalid)?;
        let lifetime = expires_in.as_ref().map(std_duration);
        if lifetime.is_some_and(|lifetime| lifetime.is_zero()) {
            return Err(Status::invalid_argument("a token's lifetime must be longer than 0s"));
        }

        let created = self.change(|store, context, changes| {
            if store.token_by_name(&name).is_some() {
                let message =
                    format!("token {name} already exists; revoke it or choose another name");
                return Err(Status::already_exists(message).with_object(
                    ErrorReason::NameInUse,
                    "token",
                    &name,
                ));
            }

            let digest = ca_digest(store)?;
            let id = TokenId::from_random(context.bits());
            let secret = BearerToken::new(digest, id, [context.bits(), context.bits()]);
            let token = Token {
                id,
                meta: Meta::default(),
                name: name.clone(),
                access: access.clone(),
                expires_at: lifetime.map(|lifetime| timestamp(context.now + lifetime)),
                created_by: self.author().map(|author| author.user.clone()).unwrap_or_default(),
                hash: secret.hash(),
                sessions: Vec::new(),
                user: None,
            };
            changes.create(context, token);
            Ok(secret)
        });

        let (secret, store) = created.await?;
        let token = store.token(secret.id()).map(|token| (&**token).into());
        Ok(Response::new(v1::CreateTokenResponse { token, secret: secret.to_string() }))
    }

    async fn list_tokens(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensResponse>, Status> {
        let store = self.store_for(&request).await?;
        let tokens = store.tokens().filter(|record| record.user.is_none());
        let mut tokens: Vec<v1::ApiToken> = tokens.map(|record| (&**record).into()).collect();
        tokens.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Response::new(v1::ListTokensResponse { tokens }))
    }

    async fn update_token(
        &self,
        request: Request<v1::UpdateTokenRequest>,
    ) -> Result<Response<v1::UpdateTokenResponse>, Status> {
        let request = request.into_inner();
        let updated = self.change_token(|store, context, changes| {
            let old = token::find(store, &request.token).map_err(not_found)?;
            let access = request.access.as_ref().unwrap_or(&old.access);
            let new = token::with_access(old, access, request.previous_access.as_ref());
            let new = new.map_err(invalid)?;
            let new = token::with_grants(&new, &request.add_grants, &request.remove_grants);
            let new = new.map_err(invalid)?;
            let git_sources = left_by_admin(store, old, Some(&new));
            changes.update(context, new);
            Ok((old.id, git_sources))
        });
        let ((id, git_sources), store) = updated.await?;
        let token = store.token(id).map(|token| (&**token).into());
        Ok(Response::new(v1::UpdateTokenResponse { token, git_sources }))
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> Result<Response<v1::RevokeTokenResponse>, Status> {
        let name = request.into_inner().token;
        let revoked = self.change_token(|store, _, changes| {
            let token = token::find(store, &name).map_err(not_found)?;
            changes.delete(&Object::Token(Arc::clone(token)));
            Ok(v1::RevokeTokenResponse { git_sources: left_by_admin(store, token, None) })
        });
        Ok(Response::new(revoked.await?.0))
    }

    async fn who_am_i(
        &self,
        _: Request<v1::WhoAmIRequest>,
    ) -> Result<Response<v1::WhoAmIResponse>, Status> {
        let user = self.user.clone();
        let user = user.ok_or_else(|| Status::failed_precondition("the caller is not a user"))?;
        let store = self.shared.raft.store();
        let record = user.token.and_then(|id| store.token(id));
        let session_end = user.session.and_then(|session| session.expires_at);
        Ok(Response::new(v1::WhoAmIResponse {
            method: record.map(|record| record.login_method()).unwrap_or_default().into(),
            name: user.author.user,
            address: user.author.address,
            access: Some(user.access),
            expires_at: record
                .and_then(|record| shoal_core::access::session::capped(record, session_end)),
        }))
    }
}
