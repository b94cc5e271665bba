//! Serves the logins of browsers. A client causes no Raft write until this manager has verified its
//! credential, and the leader then decides again.

use std::net::IpAddr;
use std::time::{Duration, Instant, SystemTime};

use serde_json::Value;
use shoal_core::access::oidc::{self, CALLBACK_PATH, rules};
use shoal_core::access::user::link;
use shoal_core::dispatch::rate_limit::Limiter;
use shoal_core::store::{Store, Token};
use shoal_lock::Mutex;
use shoal_proto::TokenId;
use shoal_proto::v1::{
    OidcIdentity, OidcProvider, RecordLinkLoginRequest, RecordOidcLoginRequest, StoredOidcProvider,
};
use shoal_rpc::auth::{BearerToken, LoginProof, LoginRequest, LoginResponse, OidcCallback};
use shoal_rpc::limit::preauth::host_key;
use shoal_rpc::limit::quota::{Permit, Quota};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::token::REPLICATION_TIMEOUT;
use super::{Gate, TokenClient};
use crate::api::tokens::ca_digest;
use crate::oidc::{Flow, Provider, ProviderError, dashboard_origin, display_name};
use crate::random;

/// Minimum average time between the steps of one host that contact the provider.
const PROVIDER_INTERVAL: Duration = Duration::from_millis(200);
const THROTTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of steps that wait for the provider, in total and per host.
const MAX_PROVIDER_CALLS: usize = 128;
const MAX_PROVIDER_CALLS_PER_HOST: usize = 8;

/// Limits the requests to the OIDC provider, which unauthenticated clients cause.
pub(super) struct ProviderCalls {
    in_progress: Quota<IpAddr>,
    rates: Mutex<Limiter<IpAddr>>,
    /// The origin of the times in `rates`.
    created: Instant,
    /// The latest HTTP client and its CAs. Creating a client reads all of the host's root CAs.
    client: Mutex<Option<(String, reqwest::Client)>>,
}

impl ProviderCalls {
    pub(super) fn new() -> Self {
        let in_progress = Quota::new(MAX_PROVIDER_CALLS, MAX_PROVIDER_CALLS_PER_HOST);
        let rates = Default::default();
        let client = Default::default();
        Self { in_progress, rates, created: Instant::now(), client }
    }

    fn client(&self, ca_pem: &str) -> Result<reqwest::Client, ProviderError> {
        let mut cached = self.client.lock();
        if let Some((_, client)) = cached.as_ref().filter(|(known, _)| known == ca_pem) {
            return Ok(client.clone());
        }
        let client = crate::oidc::client(ca_pem)?;
        *cached = Some((ca_pem.to_owned(), client.clone()));
        Ok(client)
    }

    /// Applies the limits of the client's host, and reads the provider's metadata. Hold the permit
    /// during further calls to the provider.
    async fn discover<'a>(
        &self,
        settings: &'a OidcProvider,
        address: IpAddr,
    ) -> Result<(Provider<'a>, Permit), Status> {
        let refusal = || Status::resource_exhausted("too many logins; try again in a few seconds");
        let host = host_key(address);
        let now = self.created.elapsed();
        let permit = self.in_progress.try_acquire(host).ok_or_else(refusal)?;
        let wait = self.rates.lock().admit(host, PROVIDER_INTERVAL, THROTTLE_TIMEOUT, now);
        sleep(wait.ok_or_else(refusal)?).await;
        Ok((Provider::discover(self.client(&settings.ca_pem)?, settings).await?, permit))
    }
}

fn connected_provider(store: &Store) -> Result<(&StoredOidcProvider, &OidcProvider), Status> {
    let found = oidc::stored(store).zip(oidc::provider(store));
    found.ok_or_else(|| Status::failed_precondition("single sign-on is not set up"))
}

/// Returns the redirect URI, provided that the browser at `origin` will find its secret there.
fn redirect_uri(store: &Store, origin: &str) -> Result<String, Status> {
    let dashboard = dashboard_origin(store)?;
    if dashboard != origin {
        return Err(Status::failed_precondition(format!(
            "to use single sign-on, open {dashboard}"
        )));
    }
    Ok(dashboard + CALLBACK_PATH)
}

/// Returns the name for a new user. Only a verified email address may contain `@`.
fn preferred_name(documents: &[Value]) -> String {
    let claim = |name: &str| documents.iter().find_map(|document| document[name].as_str());
    match documents.iter().find_map(rules::verified_email) {
        Some(address) => address.to_ascii_lowercase(),
        None => {
            let name = ["preferred_username", "name", "sub"].into_iter().find_map(claim);
            name.unwrap_or_default().replace('@', "_")
        }
    }
}

/// Explains which claims were compared, so that an admin can correct the rules.
fn no_matching_rule(name: &str, claims: &[String], documents: &[Value]) -> Status {
    let mut received = match claims {
        [] => "none of the claims that the rules name".to_owned(),
        _ => format!("{:.500}", claims.join(", ")),
    };
    if documents.iter().any(|document| document["email"].is_string())
        && documents.iter().all(|document| rules::verified_email(document).is_none())
    {
        received += ", and an email address that it has not verified";
    }
    // Entra ID replaces the groups with a reference if there are more than 200.
    if documents.iter().any(|document| document["_claim_names"]["groups"].is_string()) {
        received += ". It left out the groups, because the user has too many; configure it to send \
                     only the groups that are assigned to this application";
    }

    Status::unauthenticated(format!(
        "no rule gives {:?} access to this cluster; an admin can add one\nThe provider sent \
         {received}.",
        format!("{name:.100}")
    ))
}

impl Gate {
    /// Serves a step of a browser's login.
    ///
    /// # Errors
    /// Returns `Unauthenticated` if the credential is not valid.
    pub async fn log_in(
        &self,
        request: LoginRequest,
        client: TokenClient<'_>,
    ) -> Result<LoginResponse, Status> {
        let response = match request {
            LoginRequest::Describe => {
                let store = self.raft.store();
                let name = oidc::provider(&store).map(display_name);
                Ok(LoginResponse::Provider { name, is_required: oidc::required::is_on(&store) })
            }
            LoginRequest::PreviewLink(code) => {
                let user = self.link_user(&code).await;
                user.map(|user| LoginResponse::LinkUser(user.short_name().to_owned(), user.access))
            }
            LoginRequest::StartOidc { origin } => self.start_oidc(&origin, client).await,
            LoginRequest::LogIn { proof, device } => match proof {
                LoginProof::Token(secret) => self.start_session(&secret, &device, client).await,
                LoginProof::Link(code) => self.redeem_link(code, &device, client).await,
                LoginProof::Oidc(callback) => self.finish_oidc(&callback, &device, client).await,
            },
        };
        response.inspect_err(|status| self.record_rejection(client, "Login", status))
    }

    /// Returns the user of a login link. Waits briefly, because this manager may lack a new link.
    async fn link_user(&self, code: &str) -> Result<Token, Status> {
        let is_known = |store: &Store| link::verify(store, code, SystemTime::now()).is_ok();
        let _ = timeout(REPLICATION_TIMEOUT, self.raft.store_until(is_known)).await;
        match link::verify(&self.raft.store(), code, SystemTime::now()) {
            Ok(user) => Ok(Token::clone(user)),
            Err(error) => Err(Status::unauthenticated(error.to_string())),
        }
    }

    async fn redeem_link(
        &self,
        code: String,
        device: &str,
        client: TokenClient<'_>,
    ) -> Result<LoginResponse, Status> {
        let user = self.link_user(&code).await?;
        let key = [random::bits(), random::bits()];
        let bearer = BearerToken::session(ca_digest(&self.raft.store())?, user.id, key);
        let session = Some(client.session(&bearer, device));
        self.sessions.leader().record_link_login(RecordLinkLoginRequest { code, session }).await?;
        self.record_user_login(&bearer, client).await;
        Ok(LoginResponse::Session(bearer, None))
    }

    async fn start_oidc(
        &self,
        origin: &str,
        client: TokenClient<'_>,
    ) -> Result<LoginResponse, Status> {
        let store = self.raft.store();
        let (stored, settings) = connected_provider(&store)?;
        let redirect_uri = &redirect_uri(&store, origin)?;
        let (provider, _permit) = self.provider_calls.discover(settings, client.address).await?;
        let secret = Flow::new_secret(SystemTime::now());
        let flow = Flow { key: &stored.flow_key, secret: &secret, redirect_uri };
        let url = provider.authorization_url(&flow)?.into();
        Ok(LoginResponse::Redirect { url, secret })
    }

    async fn finish_oidc(
        &self,
        callback: &OidcCallback,
        device: &str,
        client: TokenClient<'_>,
    ) -> Result<LoginResponse, Status> {
        let store = self.raft.store();
        let (stored, settings) = connected_provider(&store)?;
        let redirect_uri = &redirect_uri(&store, &callback.origin)?;
        let flow = Flow { key: &stored.flow_key, secret: &callback.secret, redirect_uri };
        flow.check(&callback.state, SystemTime::now())?;
        if callback.issuer.as_ref().is_some_and(|issuer| *issuer != settings.issuer) {
            return Err(ProviderError::Identity("the issuer is wrong").into());
        }
        let (provider, _permit) = self.provider_calls.discover(settings, client.address).await?;
        let documents = provider.claims(&flow, &callback.code, &stored.client_secret).await?;

        let name = preferred_name(&documents);
        let claims = rules::relevant_claims(&settings.rules, &documents);
        let refusal = no_matching_rule(&name, &claims, &documents);
        // The leader would remove the user, although the missing claims might match a rule.
        let lacks_user_info = provider.has_user_info() && documents.len() == 1;
        if lacks_user_info && !rules::admits(&settings.rules, &claims) {
            let reason = "Its UserInfo endpoint refused the access token.";
            return Err(Status::unauthenticated(format!("{} {reason}", refusal.message())));
        }

        let subject =
            documents.iter().find_map(|document| document["sub"].as_str()).unwrap_or_default();
        let issuer = settings.issuer.clone();
        let subject = subject.to_owned();
        let digest = ca_digest(&store)?;
        let key = [random::bits(), random::bits()];
        // The digest of a key does not depend on the ID, which the leader chooses.
        let bearer = |id| BearerToken::session(digest.clone(), id, key);
        let request = RecordOidcLoginRequest {
            identity: Some(OidcIdentity { issuer, subject, claims }),
            client_id: settings.client_id.clone(),
            name,
            session: Some(client.session(&bearer(TokenId::from_random(0)), device)),
        };
        let recorded = self.sessions.leader().record_oidc_login(request).await?.into_inner();
        // The leader returns no ID if no rule matches.
        let bearer = bearer(recorded.token_id.parse().map_err(|_| refusal)?);
        self.record_user_login(&bearer, client).await;
        Ok(LoginResponse::Session(bearer, Some(oidc::session_lifetime(settings))))
    }

    /// Waits until this manager has a session that the leader has committed, and records the event.
    async fn record_user_login(&self, bearer: &BearerToken, client: TokenClient<'_>) {
        let id = bearer.id();
        let hash = bearer.hash();
        let has_session = |store: &Store| super::session::is_stored(store, id, &hash);
        let _ = timeout(super::session::COMMIT_TIMEOUT, self.raft.store_until(has_session)).await;
        let name = self.raft.store().token(id).map(|user| user.author_name());
        self.audit.record_session(&client.author(name.unwrap_or_else(|| id.to_string())), "login");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// For Entra ID, see outline/outline#12863. For Authentik, see goauthentik/authentik#23390.
    #[test]
    fn only_an_address_that_the_provider_vouches_for_is_used() {
        for (provider, mut claims, is_verified) in [
            ("Google", json!({ "email_verified": true }), true),
            ("Google, as a string", json!({ "email_verified": "true" }), true),
            ("Authentik", json!({ "email_verified": false }), false),
            ("Entra ID", json!({}), false),
            ("Entra ID, verified domain", json!({ "xms_edov": true }), true),
            ("Entra ID, as a string", json!({ "xms_edov": "1" }), true),
            ("Entra ID, other domain", json!({ "xms_edov": false }), false),
            ("contradiction", json!({ "email_verified": false, "xms_edov": true }), false),
        ] {
            claims["email"] = json!("ann@example.com");
            assert_eq!(preferred_name(&[claims]) == "ann@example.com", is_verified, "{provider}");
        }
    }

    #[test]
    fn refusal_explains_that_entra_id_left_out_the_groups() {
        let refusal =
            no_matching_rule("ann", &[], &[json!({ "_claim_names": { "groups": "src1" } })]);
        assert!(refusal.message().contains("too many"), "{refusal}");
    }
}
