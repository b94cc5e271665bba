//! A registry that responds as a [`Profile`] describes.
//!
//! Where the providers differ only in strictness, it follows the strictest: a request with a body
//! needs a `Content-Length`, uploads cannot be chunked, and storage rejects an `Authorization`
//! header. Anonymous clients may pull `public/*`. The user may pull and push everything.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::header::{self, HeaderName};
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use reqwest::Url;
use serde_json::json;
use shoal_image::Digest;
use shoal_lock::{Mutex, MutexGuard};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::profiles::{Profile, Scopes};
use crate::image_fixtures::{MANIFEST, TestImage};

/// The header for `user:pass`.
pub(super) const USER: &str = "Basic dXNlcjpwYXNz";
pub(super) const IDENTITY_TOKEN: &str = "identity";

type Reply = Response<Full<Bytes>>;

/// A running registry. Dropping it stops the server.
pub(super) struct StandIn {
    /// The host and port of the registry.
    pub(super) host: String,
    /// The host and port of a vanity domain that redirects every request to the registry, and
    /// renames `vanity/*` to `public/*`.
    pub(super) vanity_host: String,
    state: Arc<Mutex<State>>,
    _listeners: JoinSet<()>,
}

#[derive(Clone, Copy)]
enum Origin {
    Registry,
    Other,
    Vanity,
}

/// The permissions of a token.
struct Grant {
    is_user: bool,
    /// The requested scopes that the token server has read.
    scopes: Vec<String>,
}

pub(super) struct State {
    profile: Profile,
    registry_url: String,
    other_url: String,
    /// Blobs and manifests, by their path after `/v2/`.
    content: BTreeMap<String, Bytes>,
    /// The repository of each upload, by ID.
    uploads: Vec<String>,
    grants: BTreeMap<String, Grant>,
    tokens_issued: usize,
    /// The `Authorization` headers received so far.
    pub(super) authorizations: BTreeSet<String>,
    /// Repositories that even the user may not access.
    pub(super) forbidden: BTreeSet<String>,
    /// Whether all tokens expire when the next manifest is served.
    pub(super) expires_tokens: bool,
    /// Whether tokens have a lifetime of one second, and an expired token is refused with 403.
    pub(super) has_short_tokens: bool,
}

impl StandIn {
    pub(super) async fn start(profile: Profile) -> Self {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (registry, other, vanity) = (bind().await, bind().await, bind().await);
        let host = registry.local_addr().unwrap().to_string();
        let vanity_host = vanity.local_addr().unwrap().to_string();

        let state = Arc::new(Mutex::new(State {
            profile,
            registry_url: format!("http://{host}"),
            other_url: format!("http://{}", other.local_addr().unwrap()),
            content: BTreeMap::new(),
            uploads: Vec::new(),
            grants: BTreeMap::new(),
            tokens_issued: 0,
            authorizations: BTreeSet::new(),
            forbidden: BTreeSet::new(),
            expires_tokens: false,
            has_short_tokens: false,
        }));

        let mut listeners = JoinSet::new();
        listeners.spawn(serve(registry, Origin::Registry, Arc::clone(&state)));
        listeners.spawn(serve(other, Origin::Other, Arc::clone(&state)));
        listeners.spawn(serve(vanity, Origin::Vanity, Arc::clone(&state)));
        Self { host, vanity_host, state, _listeners: listeners }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns the name of the image with tag `1` in `repository`.
    pub(super) fn name(&self, repository: &str) -> String {
        format!("{}/{repository}:1", self.host)
    }

    /// Stores an image with tag `1` in `repository`.
    pub(super) fn publish(&self, repository: &str, image: &TestImage) {
        let mut state = self.state();
        for blob in image.blobs() {
            let path = format!("{repository}/blobs/{}", Digest::of(blob));
            state.content.insert(path, blob.clone().into());
        }
        state.put_manifest(repository, "1", &image.manifest.clone().into());
    }
}

async fn serve(listener: TcpListener, origin: Origin, state: Arc<Mutex<State>>) {
    while let Ok((stream, _)) = listener.accept().await {
        let state = Arc::clone(&state);
        let service = service_fn(move |request: Request<Incoming>| {
            let state = Arc::clone(&state);
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect().await.map(|body| body.to_bytes());
                let request = Request::from_parts(head, body.unwrap_or_default());
                Ok::<_, Infallible>(state.lock().respond(origin, &request))
            }
        });
        let connection = hyper::server::conn::http1::Builder::new()
            .serve_connection(TokioIo::new(stream), service);
        // The client tries TLS first, which is a connection error here.
        tokio::spawn(async move { drop(connection.await) });
    }
}

impl State {
    fn respond(&mut self, origin: Origin, request: &Request<Bytes>) -> Reply {
        let path = request.uri().path();
        self.authorizations.insert(authorization(request).to_owned());
        let has_body = [Method::POST, Method::PUT].contains(request.method());
        if has_body && !request.headers().contains_key(header::CONTENT_LENGTH) {
            return reply(411, "<title>Error 411 (Length Required)</title>");
        }

        let own_url = match origin {
            Origin::Registry => &self.registry_url,
            Origin::Other => &self.other_url,
            Origin::Vanity => {
                let target = format!("{}{}", self.registry_url, path.replace("vanity", "public"));
                return with_header(reply(307, ""), header::LOCATION, &target);
            }
        };
        let realm = format!("Bearer realm=\"{own_url}{path}\"");
        if self.expand(self.profile.challenge).starts_with(&realm) {
            return self.issue_token(request);
        }

        match path.strip_prefix("/storage/") {
            Some(key) => self.serve_storage(origin, key, request),
            None => self.serve_api(request),
        }
    }

    fn expand(&self, template: &str) -> String {
        template.replace("{registry}", &self.registry_url).replace("{other}", &self.other_url)
    }

    fn issue_token(&mut self, request: &Request<Bytes>) -> Reply {
        let service = parameter(request, "service");
        if !self.profile.challenge.contains(&format!("service=\"{service}\"")) {
            return error(400, "unknown service");
        }

        let is_refresh = request.method() == Method::POST;
        let is_user = match authorization(request) {
            _ if is_refresh && !self.profile.has_identity_tokens => return reply(404, ""),
            _ if is_refresh && parameter(request, "refresh_token") == IDENTITY_TOKEN => true,
            _ if is_refresh => return reply(400, r#"{"error": "invalid_grant"}"#),
            USER => true,
            "" => false,
            _ => return error(self.profile.wrong_password, "denied"),
        };

        let mut scopes = parameters(request, "scope");
        let is_allowed = |scope: &String| match scope.split(':').collect::<Vec<_>>()[..] {
            ["repository", repository, actions] => {
                actions.split(',').all(|action| self.allows(is_user, repository, action))
            }
            _ => false,
        };
        match self.profile.scopes {
            Scopes::AllOrNothing if !scopes.iter().all(is_allowed) => return error(403, "denied"),
            Scopes::LastOnly => scopes = scopes.pop().into_iter().collect(),
            _ => {}
        }

        self.tokens_issued += 1;
        let token = format!("t{}", self.tokens_issued);
        self.grants.insert(format!("Bearer {token}"), Grant { is_user, scopes });
        let mut body = json!({"expires_in": if self.has_short_tokens { 1 } else { 300 }});
        body[self.profile.token_field] = token.into();
        reply(200, body.to_string())
    }

    /// Returns whether the account may perform `action`, regardless of any token.
    fn allows(&self, is_user: bool, repository: &str, action: &str) -> bool {
        let is_public = self.profile.has_anonymous_pulls && repository.starts_with("public/");
        let is_open = is_public && action == "pull";
        let is_account = repository.starts_with("public/") || repository.starts_with("team/");
        let is_own = is_user && is_account && !self.forbidden.contains(repository);
        is_open || is_own
    }

    fn is_authorized(&self, request: &Request<Bytes>, repository: &str, action: &str) -> bool {
        if !self.profile.uses_tokens() {
            return self.allows(authorization(request) == USER, repository, action);
        }
        let Some(grant) = self.grants.get(authorization(request)) else { return false };

        let prefix = format!("repository:{repository}:");
        let mut actions = grant.scopes.iter().filter_map(|scope| scope.strip_prefix(&prefix));
        let is_in_scope = self.profile.scopes == Scopes::Ignored
            || actions.any(|actions| actions.contains(action));
        is_in_scope && self.allows(grant.is_user, repository, action)
    }

    /// Rejects a request that needs `scope`, which is `None` for the API root.
    fn challenge(&self, request: &Request<Bytes>, scope: Option<&str>) -> Reply {
        let has_token = authorization(request).starts_with("Bearer");
        if has_token && self.has_short_tokens {
            return error(403, "invalid token");
        }

        let scope = scope.filter(|_| self.profile.names_repository);
        let scope = scope.or(self.profile.placeholder_scope).filter(|_| self.profile.uses_tokens());
        let challenge = match (self.profile.token_challenge, scope) {
            (Some(challenge), _) if has_token => challenge.to_owned(),
            (_, Some(scope)) => format!("{},scope=\"{scope}\"", self.profile.challenge),
            (_, None) => self.profile.challenge.to_owned(),
        };
        let rejection = error(401, "authentication required");
        with_header(rejection, header::WWW_AUTHENTICATE, &self.expand(&challenge))
    }

    fn serve_api(&mut self, request: &Request<Bytes>) -> Reply {
        let path = request.uri().path();
        if path == "/v2/" {
            let is_known = match self.profile.uses_tokens() {
                true => self.grants.contains_key(authorization(request)),
                false => authorization(request) == USER,
            };
            return if is_known { reply(200, "{}") } else { self.challenge(request, None) };
        }

        let key = path.trim_start_matches("/v2/");
        let (prefix, last) = key.rsplit_once('/').unwrap();
        let is_upload = prefix.contains("/upload");
        let repository = match last.parse::<usize>() {
            Ok(id) if is_upload => self.uploads[id].clone(),
            _ => key.split('/').take(2).collect::<Vec<_>>().join("/"),
        };

        let is_read = [Method::GET, Method::HEAD].contains(request.method());
        let (action, actions) = if is_read { ("pull", "pull") } else { ("push", "pull,push") };
        let scope = format!("repository:{repository}:{actions}");
        if !self.is_authorized(request, &repository, action) {
            return self.challenge(request, Some(&scope));
        }

        let is_manifest = prefix.ends_with("/manifests");
        match (request.method().as_str(), self.profile.blob_head) {
            ("POST", _) if is_upload => self.begin_upload(request, &repository),
            ("PUT", _) if is_upload => self.finish_upload(request, &repository),
            _ if is_upload => error(405, "chunked uploads are not supported"),
            ("PUT", _) => self.put_manifest(&repository, last, request.body()),
            _ if is_manifest => self.serve_manifest(key),
            ("HEAD", Some(401)) => self.challenge(request, Some(&scope)),
            ("HEAD", Some(status)) => reply(status, ""),
            _ => self.serve_blob(key),
        }
    }

    fn begin_upload(&mut self, request: &Request<Bytes>, repository: &str) -> Reply {
        let (from, digest) = (parameter(request, "from"), parameter(request, "mount"));
        if !from.is_empty() && !self.is_authorized(request, &from, "pull") {
            let scope = format!("repository:{repository}:pull,push repository:{from}:pull");
            return self.challenge(request, Some(&scope));
        }
        let source = self.content.get(&format!("{from}/blobs/{digest}")).cloned();
        if let Some(blob) = source.filter(|_| self.profile.has_mounts) {
            self.content.insert(format!("{repository}/blobs/{digest}"), blob);
            return reply(201, "");
        }

        let location = self
            .expand(self.profile.upload_location)
            .replace("{name}", repository)
            .replace("{id}", &self.uploads.len().to_string());
        self.uploads.push(repository.to_owned());
        with_header(reply(202, ""), header::LOCATION, &location)
    }

    fn finish_upload(&mut self, request: &Request<Bytes>, repository: &str) -> Reply {
        let digest = Digest::of(request.body());
        let needs_state = self.profile.upload_location.contains("_state");
        let lacks_state = needs_state && parameter(request, "_state") != "a=";
        if lacks_state || parameter(request, "digest") != digest.as_str() {
            return error(400, "blob upload invalid");
        }
        self.content.insert(format!("{repository}/blobs/{digest}"), request.body().clone());
        reply(201, "")
    }

    fn put_manifest(&mut self, repository: &str, tag: &str, manifest: &Bytes) -> Reply {
        for version in [tag, Digest::of(manifest).as_str()] {
            self.content.insert(format!("{repository}/manifests/{version}"), manifest.clone());
        }
        reply(201, "")
    }

    fn serve_manifest(&mut self, key: &str) -> Reply {
        let Some(manifest) = self.content.get(key).cloned() else {
            return error(404, "manifest unknown");
        };
        if std::mem::take(&mut self.expires_tokens) {
            self.grants.clear();
        }

        let digest = Digest::of(&manifest);
        let response = with_header(reply(200, manifest), header::CONTENT_TYPE, MANIFEST);
        let name = HeaderName::from_static("docker-content-digest");
        match self.profile.has_digest_header {
            true => with_header(response, name, digest.as_str()),
            false => response,
        }
    }

    fn serve_blob(&self, key: &str) -> Reply {
        match (self.content.get(key), self.profile.blob_redirect) {
            (None, _) => error(404, "blob unknown to registry"),
            (Some(blob), None) => reply(200, blob.clone()),
            (Some(_), Some((status, storage))) => {
                let location = format!("{}/{key}?signature=a%2Fb%3D", self.expand(storage));
                with_header(reply(status, ""), header::LOCATION, &location)
            }
        }
    }

    fn serve_storage(&self, origin: Origin, key: &str, request: &Request<Bytes>) -> Reply {
        if matches!(origin, Origin::Other) && !authorization(request).is_empty() {
            return reply(400, "only one authentication mechanism is allowed");
        }
        match request.uri().query() {
            Some("signature=a%2Fb%3D") => reply(200, self.content[key].clone()),
            _ => reply(403, "the signature does not match"),
        }
    }
}

fn authorization(request: &Request<Bytes>) -> &str {
    request.headers().get(header::AUTHORIZATION).map_or("", |value| value.to_str().unwrap())
}

/// Returns the values of a parameter in the query, or in the form of a POST request.
fn parameters(request: &Request<Bytes>, name: &str) -> Vec<String> {
    let form = String::from_utf8_lossy(request.body());
    let url = Url::parse(&format!("form:?{}", request.uri().query().unwrap_or(&form))).unwrap();
    let pairs = url.query_pairs().filter(|(key, _)| key == name);
    pairs.map(|(_, value)| value.into_owned()).collect()
}

fn parameter(request: &Request<Bytes>, name: &str) -> String {
    parameters(request, name).pop().unwrap_or_default()
}

fn reply(status: u16, body: impl Into<Bytes>) -> Reply {
    Response::builder().status(status).body(Full::new(body.into())).unwrap()
}

fn error(status: u16, message: &str) -> Reply {
    reply(status, json!({"errors": [{"message": message}]}).to_string())
}

fn with_header(mut response: Reply, name: HeaderName, value: &str) -> Reply {
    response.headers_mut().insert(name, value.parse().unwrap());
    response
}
