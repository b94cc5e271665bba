//! Handlers of the `Users` service.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_core::access::oidc::{self, CALLBACK_PATH, OidcError};
use shoal_core::access::token;
use shoal_core::access::user::{self, Caller, UserError, link, sessions};
use shoal_core::clock_random::Context;
use shoal_core::git_source::left_by_admin;
use shoal_core::ingress::dashboard::public_url;
use shoal_core::rules::version::Feature;
use shoal_core::store::{Changes, Object, Store, Token, USER_PREFIX, api_event};
use shoal_proto::StatusExt as _;
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::users_server::Users;
use shoal_proto::v1::{self, ErrorReason, RemedyKind, UserRole};
use shoal_rpc::auth::{BearerToken, User};
use shoal_rpc::newer_client::client_protocol;
use tonic::{Request, Response, Status};

use super::Api;
use super::error::not_found;
use super::tokens::{ca_digest, invalid};
use crate::oidc::{Provider, dashboard_origin};

/// Minimum average time between the writes that one user makes to their own record.
const SELF_SERVICE_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn user_status(error: UserError) -> Status {
    let message = error.to_string();
    match error {
        UserError::Lookup(error) => not_found(error),
        UserError::Access(error) => invalid(error),
        UserError::Exists(name) => Status::already_exists(message)
            .with_object(ErrorReason::NameInUse, "user", &name)
            .with_action(RemedyKind::Users, &name),
        UserError::NotOwner => Status::permission_denied(message).with_object(
            ErrorReason::PermissionRequired,
            "role",
            "admin",
        ),
        UserError::InvalidLink => Status::unauthenticated(message),
        UserError::NotInvited(_)
        | UserError::Expired(_)
        | UserError::HasTokens { .. }
        | UserError::NoUser
        | UserError::NoSession => Status::failed_precondition(message),
        UserError::Name(_) | UserError::LinkLifetime | UserError::SessionSelector => {
            Status::invalid_argument(message)
        }
    }
}

pub(super) fn oidc_status(error: OidcError) -> Status {
    match error {
        OidcError::Changed => Status::failed_precondition(error.to_string()),
        OidcError::TooManyUsers => Status::resource_exhausted(error.to_string()),
        _ => Status::invalid_argument(error.to_string()),
    }
}

/// Changes the expiry of `user`, if the request has a `lifetime`.
fn set_expiry(
    store: &Store,
    user: &mut Token,
    lifetime: Option<shoal_proto::ProtoDuration>,
    now: SystemTime,
) -> Result<(), Status> {
    let Some(lifetime) = lifetime.as_ref().map(std_duration) else { return Ok(()) };
    if !lifetime.is_zero() {
        // An older manager would keep the user's open calls running.
        let expiry = Feature { name: "an expiry for a user", since: 12 };
        expiry.require(store).map_err(|error| Status::failed_precondition(error.to_string()))?;
    }
    user::set_expiry(user, lifetime, now);
    Ok(())
}

fn base_url(store: &Store) -> String {
    public_url(store).unwrap_or_default()
}

impl Api {
    fn login_caller(&self) -> Caller<'_> {
        self.user.as_ref().map_or_else(Caller::default, |user| Caller {
            name: &user.author.user,
            session_hash: user
                .session
                .as_ref()
                .map(|session| &session.hash[..])
                .unwrap_or_default(),
            is_admin: user.is_admin(),
        })
    }

    /// Commits a change that every role may make to its own record. `decide` must authorize it with
    /// [`Self::login_caller`], because the policy for change sets does not apply.
    async fn change_own_record<T>(
        &self,
        decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<T, Status>,
    ) -> Result<Response<T>, Status> {
        let caller = self.login_caller();
        let (started, limiter) = &self.shared.self_service;
        let name = caller.name.to_owned();
        let now = started.elapsed();
        let admitted = limiter.lock().admit(name, SELF_SERVICE_INTERVAL, Duration::ZERO, now);
        if admitted.is_none() && !caller.is_admin {
            return Err(Status::resource_exhausted("too many requests; try again in a second"));
        }
        // Commit as an admin, which skips the policy for change sets but keeps the author.
        let trusted = self.author().map(|author| User::new(author.clone(), UserRole::Admin));
        Ok(Response::new(self.with_user(trusted).change_token(decide).await?.0))
    }

    fn issue_link(
        &self,
        store: &Store,
        context: &mut Context<'_>,
        record: &mut Token,
        lifetime: Option<Duration>,
    ) -> Result<Option<v1::LoginLink>, Status> {
        let link = link::issue(store, context, self.login_caller(), record, lifetime);
        Ok(Some(v1::LoginLink { base_url: base_url(store), ..link.map_err(user_status)? }))
    }

    /// Returns `event` with the current time and the caller.
    fn attributed(&self, context: &Context<'_>, event: v1::HistoryEntry) -> v1::HistoryEntry {
        v1::HistoryEntry { time: Some(context.stamp()), author: self.author().cloned(), ..event }
    }
}

#[tonic::async_trait]
impl Users for Api {
    async fn invite_user(
        &self,
        request: Request<v1::InviteUserRequest>,
    ) -> Result<Response<v1::InviteUserResponse>, Status> {
        let v1::InviteUserRequest { name, access, expires_in, access_expires_in } =
            request.into_inner();
        let access = access.unwrap_or_default();
        let lifetime = expires_in.as_ref().map(std_duration);
        let invited = self.change_token(|store, context, changes| {
            let record = user::invite(store, context, self.login_caller(), &name, access.clone());
            let mut record = record.map_err(user_status)?;
            set_expiry(store, &mut record, access_expires_in, context.now)?;
            let link = self.issue_link(store, context, &mut record, lifetime)?;
            changes.create(context, record);
            Ok(v1::InviteUserResponse { link })
        });
        Ok(Response::new(invited.await?.0))
    }

    async fn list_users(
        &self,
        request: Request<v1::ListUsersRequest>,
    ) -> Result<Response<v1::ListUsersResponse>, Status> {
        let store = self.store_for(&request).await?;
        let now = SystemTime::now();
        let records = store.tokens().filter(|record| record.user.is_some());
        let mut users: Vec<_> = records.map(|record| user::describe(&store, record, now)).collect();
        users.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Response::new(v1::ListUsersResponse { users, base_url: base_url(&store) }))
    }

    async fn update_user(
        &self,
        request: Request<v1::UpdateUserRequest>,
    ) -> Result<Response<v1::UpdateUserResponse>, Status> {
        let v1::UpdateUserRequest { name, access, previous_access, access_expires_in } =
            request.into_inner();
        let access = access.unwrap_or_default();
        let updated = self.change_token(|store, context, changes| {
            let old = user::find(store, &name).map_err(not_found)?;
            user::check_invited(old).map_err(user_status)?;
            let new = token::with_access(old, &access, previous_access.as_ref());
            let mut new = new.map_err(invalid)?;
            set_expiry(store, &mut new, access_expires_in, context.now)?;
            let git_sources = left_by_admin(store, old, Some(&new));
            changes.update(context, new);
            Ok(v1::UpdateUserResponse { git_sources })
        });
        Ok(Response::new(updated.await?.0))
    }

    async fn remove_user(
        &self,
        request: Request<v1::RemoveUserRequest>,
    ) -> Result<Response<v1::RemoveUserResponse>, Status> {
        let v1::RemoveUserRequest { name, revoke_tokens } = request.into_inner();
        let removed = self.change_token(|store, context, changes| {
            let old = user::find(store, &name).map_err(not_found)?;
            let mut records = vec![old];
            match revoke_tokens {
                None => user::check_no_tokens(store, old, context.now).map_err(user_status)?,
                Some(true) => records.extend(user::created_tokens(store, old, context.now)),
                Some(false) => {}
            }

            let mut git_sources = Vec::new();
            for record in records {
                git_sources.extend(left_by_admin(store, record, None));
                changes.delete(&Object::Token(Arc::clone(record)));
            }
            let user = Some(user::describe(store, old, context.now));
            Ok(v1::RemoveUserResponse { user, git_sources })
        });
        Ok(Response::new(removed.await?.0))
    }

    async fn create_login_link(
        &self,
        request: Request<v1::CreateLoginLinkRequest>,
    ) -> Result<Response<v1::CreateLoginLinkResponse>, Status> {
        let request = request.into_inner();
        let caller = self.login_caller();
        let lifetime = request.expires_in.as_ref().map(std_duration);
        let name = match request.name.as_str() {
            "" if caller.name.starts_with(USER_PREFIX) => caller.name,
            "" => return Err(user_status(UserError::NoUser)),
            name => name,
        };

        self.change_own_record(|store, context, changes| {
            let mut record = match user::find(store, name) {
                Ok(record) => Token::clone(record),
                Err(error) if caller.is_admin => return Err(not_found(error)),
                // Only admins may learn whether a user exists.
                Err(_) => return Err(user_status(UserError::NotOwner)),
            };
            let link = self.issue_link(store, context, &mut record, lifetime)?;
            changes.record_event(self.attributed(context, api_event("link", &record.name, [])));
            changes.update(context, record);
            Ok(v1::CreateLoginLinkResponse { link })
        })
        .await
    }

    async fn authorize_cli(
        &self,
        request: Request<v1::AuthorizeCliRequest>,
    ) -> Result<Response<v1::AuthorizeCliResponse>, Status> {
        let v1::AuthorizeCliRequest { challenge, device } = request.into_inner();
        let address = self.author().map(|author| author.address.clone()).unwrap_or_default();
        self.change_own_record(|store, context, changes| {
            let half_key = context.bits();
            let hash = BearerToken::cli_hash(half_key, &challenge).ok_or_else(|| {
                Status::invalid_argument(
                    "this link is incomplete; copy all of it from the terminal",
                )
            })?;
            let device = format!("ctl on {device}");
            let address = address.clone();
            let new = v1::TokenSession { hash, device, address, ..Default::default() };
            let record = sessions::derive(store, self.login_caller(), new, context.now);
            let record = record.map_err(user_status)?;

            let code = BearerToken::cli_code(&ca_digest(store)?, record.id, half_key);
            changes.record_event(self.attributed(context, api_event("login", "ctl", [])));
            changes.update(context, record);
            Ok(v1::AuthorizeCliResponse { code })
        })
        .await
    }

    async fn list_login_sessions(
        &self,
        request: Request<v1::ListLoginSessionsRequest>,
    ) -> Result<Response<v1::ListLoginSessionsResponse>, Status> {
        let store = self.store_for(&request).await?;
        let name = &request.get_ref().user;
        let listed = sessions::list(&store, self.login_caller(), name, SystemTime::now());
        Ok(Response::new(v1::ListLoginSessionsResponse { sessions: listed.map_err(user_status)? }))
    }

    async fn end_login_sessions(
        &self,
        request: Request<v1::EndLoginSessionsRequest>,
    ) -> Result<Response<v1::EndLoginSessionsResponse>, Status> {
        let request = request.into_inner();
        self.change_own_record(|store, context, changes| {
            let record = sessions::end(store, self.login_caller(), &request, context.now);
            let record = record.map_err(user_status)?;
            let event = api_event("logout", &record.author_name(), [("session", &*request.id)]);
            changes.record_event(self.attributed(context, event));
            changes.update(context, record);
            Ok(v1::EndLoginSessionsResponse {})
        })
        .await
    }

    async fn get_oidc_provider(
        &self,
        request: Request<v1::GetOidcProviderRequest>,
    ) -> Result<Response<v1::GetOidcProviderResponse>, Status> {
        let store = self.store_for(&request).await?;
        Ok(Response::new(v1::GetOidcProviderResponse {
            provider: oidc::provider(&store).cloned(),
            has_client_secret: oidc::stored(&store)
                .is_some_and(|stored| !stored.client_secret.is_empty()),
            redirect_uri: dashboard_origin(&store).unwrap_or_default() + CALLBACK_PATH,
        }))
    }

    async fn set_oidc_provider(
        &self,
        request: Request<v1::SetOidcProviderRequest>,
    ) -> Result<Response<v1::SetOidcProviderResponse>, Status> {
        let protocol = client_protocol(&request);
        let mut request = request.into_inner();
        let store = self.store().await?;
        if oidc::provider(&store).is_some_and(|provider| provider.required) {
            let required = Feature { name: "required single sign-on", since: 11 };
            required.require_of_client(protocol).map_err(super::too_old)?;
        }
        oidc::validate(&mut request).map_err(oidc_status)?;

        // An admin must be able to change the rules while the provider is down.
        let old = oidc::provider(&store).map(|old| (&old.issuer, &old.ca_pem));
        if let Some(new) = &request.provider
            && old != Some((&new.issuer, &new.ca_pem))
        {
            // Fail early if the dashboard has no URL or the provider is unusable.
            dashboard_origin(&store)?;
            Provider::discover(crate::oidc::client(&new.ca_pem)?, new).await?;
        }

        let changed = self.change_token(|store, context, changes| {
            let mut discarded = Changes::default();
            let changes = if request.dry_run { &mut discarded } else { changes };
            let response =
                oidc::configure(store, context, changes, &request).map_err(oidc_status)?;

            // The caller could not finish the change after removing their own account.
            let removed =
                response.removed_users.iter().filter_map(|name| user::find(store, name).ok());
            let caller = self.login_caller().name;
            for old in removed.filter(|old| old.identity().is_some() && old.name != caller) {
                user::check_no_tokens(store, old, context.now).map_err(user_status)?;
            }
            Ok(response)
        });
        Ok(Response::new(changed.await?.0))
    }
}
