//! Handles one request: routing, access checks, redirects and the exchange with a task.

mod authentication;
mod logging;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::request::Parts;
use http::uri::{self, Authority, PathAndQuery};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use hyper::body::{Body, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use shoal_lock::Mutex;
use shoal_proto::api::route_check::{PROBE_PREFIX, probe_answer};

use self::logging::PendingEntry;
use super::activity::RequestActivity;
use super::backlog::BodyBacklog;
use super::balancer::Balancer;
use super::body::{Content, RequestBody, ResponseBody};
use super::budget::Charge;
use super::compression::Negotiation;
use super::endpoint::{self, Endpoint, Lease};
use super::forward::Destination;
use super::headers::{self, Origin};
use super::health_check::HEALTH_PATH;
use super::https_redirect;
use super::listener::{Connection, until_evicted};
use super::rejection::Rejection;
use super::request_id::{self, REQUEST_ID};
use super::route_table::{ActiveRoute, RouteMatch};
use super::{RateLimit, Redirect};
use crate::http_limits::{MAX_BUFFER_BYTES, release_spare_capacity};

const CHALLENGE_PREFIX: &str = "/.well-known/acme-challenge/";
/// Memory of the entries for one header in a request and its copy.
const HEADER_ENTRY_BYTES: usize = 256;

type Outcome = Result<Response<Content>, Rejection>;

/// A routed request's snapshot of the configuration.
struct Exchange<'a> {
    connection: &'a Connection,
    charge: &'a Arc<Charge>,
    authority: Authority,
    origin: Origin,
    /// Whether the route admits the client's address.
    is_allowed: bool,
    route: Arc<ActiveRoute>,
    /// Rate limits that apply in addition to the route's own. See [`RouteMatch`].
    other_limits: Vec<RateLimit>,
    balancer: Option<Arc<Balancer>>,
    /// Whether the access log is enabled.
    is_logged: bool,
    request_id: HeaderValue,
    /// The task of the latest attempt.
    last_endpoint: Mutex<Option<Arc<Endpoint>>>,
}

/// Charges a request, and returns the future of its response. The charge is not left to the future,
/// because other connections would be read before its first poll.
pub(super) fn handle(
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> {
    let charge = Arc::new(connection.account_for(&request).charge(estimate_bytes(&request)));
    let is_http2 = request.version() == Version::HTTP_2;
    let backlog = || BodyBacklog::new(&connection, charge.clone(), is_http2);
    let request = request.map(|body| RequestBody::new(body, backlog));
    // Position 0 is never delayed, so the requests of a trusted proxy are not paced.
    let position = if connection.is_proxy { 0 } else { connection.pacing.arrive() };
    answer(connection, request, charge, position)
}

/// Estimates the memory of a request. Its headers exist as received, as a copy for retries, and
/// encoded for the task.
fn estimate_bytes(request: &Request<Incoming>) -> usize {
    let headers = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
    let uri = request.uri();
    let target = uri.path_and_query().map_or(0, |path| path.as_str().len())
        + uri.authority().map_or(0, |authority| authority.as_str().len())
        + request.method().as_str().len();
    let body = request.body().size_hint().upper().unwrap_or(u64::MAX).min(MAX_BUFFER_BYTES as u64);
    3 * (target + headers.sum::<usize>())
        + HEADER_ENTRY_BYTES * request.headers().len()
        + body as usize
}

/// Waits for the request's turn, routes it, and adapts the response to the client's connection.
/// `position` is the request's position in its burst.
async fn answer(
    connection: Arc<Connection>,
    request: Request<RequestBody>,
    charge: Arc<Charge>,
    position: usize,
) -> Result<Response<ResponseBody>, Infallible> {
    let activity = RequestActivity::start(connection.activity.clone());
    let version = request.version();
    let is_head = request.method() == Method::HEAD;
    connection.pacing.wait(position).await;
    let outcome = if charge.account.is_evicted() {
        Err(Rejection::Overloaded)
    } else {
        route(&connection, request, &charge).await
    };
    connection.backlog.settle();

    let mut response = outcome.unwrap_or_else(Rejection::into_response);
    release_spare_capacity(response.headers_mut());
    let task_version = std::mem::replace(response.version_mut(), version);
    if is_head && let Content::Text(text) = response.body_mut() {
        *text = None;
    }
    // While the proxy shuts down, ask HTTP/1 clients to reconnect.
    if connection.shared.connections.is_closed() && version != Version::HTTP_2 {
        response
            .headers_mut()
            .entry(header::CONNECTION)
            .or_insert(HeaderValue::from_static("close"));
    }
    Ok(response.map(|content| ResponseBody::new(content, task_version, activity, charge)))
}

/// Serves the proxy's own paths, or passes the request to the route that matches it.
async fn route(
    connection: &Connection,
    request: Request<RequestBody>,
    charge: &Arc<Charge>,
) -> Outcome {
    let started = Instant::now();
    let (mut head, body) = request.into_parts();
    if head.uri.path() == HEALTH_PATH {
        return Ok(connection.shared.health_check.respond());
    }
    let authority = headers::validate_and_set_host(&mut head)?;

    let exchange = {
        let state = connection.shared.state.read();
        let token = head.uri.path().strip_prefix(CHALLENGE_PREFIX);
        if let Some(answer) = token.and_then(|token| state.challenges.get(token)) {
            return Ok(Content::text(StatusCode::OK, answer.clone()));
        }
        if let Some(nonce) = head.uri.path().strip_prefix(PROBE_PREFIX) {
            return Ok(Content::text(StatusCode::OK, probe_answer(&state.node_id, nonce)));
        }
        if state.is_dashboard(authority.host()) {
            let origin = Origin::of(connection, &head.headers, &state);
            drop(state);
            return match origin.is_https {
                true => Err(Rejection::Misdirected),
                false => https_redirect::respond(connection, origin, &authority, &head),
            };
        }

        let RouteMatch { route, other_limits } =
            state.routes.find(authority.host(), head.uri.path())?;
        if endpoint::idle_connections() > connection.shared.max_idle_connections {
            state.services.values().for_each(|balancer| balancer.shrink_pools());
        }
        let origin = Origin::of(connection, &head.headers, &state);
        let allow = &route.config.allow;
        Exchange {
            connection,
            charge,
            authority,
            origin,
            is_allowed: allow.is_empty() || state.cluster_addresses.matches(allow, origin.address),
            balancer: state.services.get(&route.config.service).cloned(),
            is_logged: state.settings.access_log || route.config.access_log,
            request_id: request_id::choose(&head.headers, origin),
            last_endpoint: Mutex::default(),
            route: route.clone(),
            other_limits,
        }
    };

    let entry = PendingEntry::start(&exchange, &head, started);
    let compression = exchange.route.config.compress.then(|| Negotiation::start(&mut head));
    let outcome = exchange.respond(head, body).await;
    let mut response = exchange.finish(outcome, started.elapsed(), entry);
    if let Some(compression) = compression {
        compression.apply(&mut response, charge);
    }
    Ok(response)
}

impl Exchange<'_> {
    /// Applies the route's access checks in order, and then redirects or forwards the request.
    async fn respond(&self, head: Parts, body: RequestBody) -> Outcome {
        let config = &self.route.config;
        if !self.is_allowed {
            return Err(Rejection::AddressDenied);
        }
        if config.tls && !self.origin.is_https {
            return https_redirect::respond(self.connection, self.origin, &self.authority, &head);
        }
        if let Some(page) = &config.maintenance
            && let Some(response) = page.response(&self.connection.shared, self.origin.address)
        {
            return Ok(response);
        }

        for limit in self.other_limits.iter().chain(&config.rate_limit) {
            if let Some(response) =
                self.connection.shared.rate_limits.refusal(limit, self.origin.address)
            {
                return Ok(response);
            }
        }
        if let Some(users) = &self.route.basic_auth {
            let login = users.login(head.headers.get(header::AUTHORIZATION));
            let login = login.ok_or(Rejection::Unauthenticated)?;
            Box::pin(self.connection.shared.password_checks.verify(self.origin.address, login))
                .await?;
        }

        if let Some(auth) = &config.forward_auth {
            return Box::pin(self.respond_if_admitted(auth, head, body)).await;
        }
        match &config.redirect {
            Some(target) => self.redirect_to(target, &head.uri),
            None => self.forward(head, body.limit(config.max_body)?).await,
        }
    }

    /// Returns the path after the route's prefix, without leading slashes.
    fn path_after_prefix<'a>(&self, uri: &'a Uri) -> &'a str {
        let rest = uri.path().strip_prefix(self.route.prefix()).unwrap_or_default();
        rest.trim_start_matches(['/', '\\'])
    }

    /// Redirects to `target`, and appends the request's path and query as far as the URL allows:
    /// nothing can follow a fragment, and no path can follow a query.
    fn redirect_to(&self, target: &Redirect, uri: &Uri) -> Outcome {
        let status = StatusCode::from_u16(target.status).ok().filter(StatusCode::is_redirection);
        let location = match (&target.url, self.path_after_prefix(uri)) {
            (url, _) if url.contains('#') => url.clone(),
            (url, _) if url.contains('?') => format!("{url}{}", query(uri, '&')),
            (url, "") => format!("{url}{}", query(uri, '?')),
            (url, rest) => format!("{}/{rest}{}", url.trim_end_matches('/'), query(uri, '?')),
        };
        redirect(status.unwrap_or(StatusCode::PERMANENT_REDIRECT), &location)
    }

    async fn forward(&self, mut head: Parts, mut body: RequestBody) -> Outcome {
        let route = &self.route.config;
        let balancer = self.balancer.as_deref().ok_or(Rejection::NoTasks)?;
        let upgrade = self.rewrite(&mut head, &mut body)?;
        let cookie_name = route.sticky_cookie.as_deref();
        let cookie =
            cookie_name.and_then(|name| headers::cookie(&head.headers, name)).map(str::to_owned);

        let destination = Destination {
            balancer,
            route,
            cookie: cookie.as_deref(),
            client: self.origin.address,
            request_id: &self.request_id,
            last_endpoint: &self.last_endpoint,
        };
        if route.backend_tls.is_some() {
            let buffers = crate::backend_tls::TLS_BUFFER_BYTES;
            self.charge.set_extra_bytes(self.charge.extra_bytes() + buffers);
        }

        let outcomes = self.route.counters.start(&head.method);
        let sent = destination.send(Request::from_parts(head, body)).await;
        outcomes.finish(sent.as_ref().map(|(response, _)| response.status()));
        let (mut response, lease) = sent?;

        let headers = response.headers_mut();
        let protocol = headers.remove(header::UPGRADE);
        if headers.contains_key(header::TRANSFER_ENCODING) {
            headers.remove(header::CONTENT_LENGTH);
        }
        headers::remove_hop_by_hop(headers, |_| false);
        if let Some(name) = cookie_name
            && cookie.as_ref() != Some(&lease.endpoint.cookie)
        {
            let secure = if self.origin.is_https { "; Secure" } else { "" };
            let value = &lease.endpoint.cookie;
            let path = self.route.prefix().trim_start_matches('/');
            let cookie = format!("{name}={value}; Path=/{path}; HttpOnly; SameSite=Lax{secure}");
            headers.append(header::SET_COOKIE, headers::value(&cookie)?);
        }

        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let (client, protocol) = upgrade.zip(protocol).ok_or(Rejection::BadResponse)?;
            headers::set_upgrade(response.headers_mut(), protocol);
            self.spawn_tunnel(client, hyper::upgrade::on(&mut response), lease);
            return Ok(response.map(|_| Content::Text(None)));
        }
        Ok(response.map(|body| Content::Task { body, _lease: lease }))
    }

    /// Turns the client's request into the request for the task. Returns the client's side of the
    /// tunnel if the client asks for a protocol upgrade.
    fn rewrite(
        &self,
        head: &mut Parts,
        body: &mut RequestBody,
    ) -> Result<Option<OnUpgrade>, Rejection> {
        let config = &self.route.config;
        let protocol = headers::requested_upgrade(head);
        let is_http2 = protocol.is_none() && (config.http2 || headers::is_grpc(head));
        let identity = config.identity_headers.as_ref().and_then(|names| names.strip(head, body));
        headers::rewrite_request(&mut head.headers, self.connection, self.origin)?;
        if let Some(identity) = identity {
            head.headers.extend(identity);
        }

        let mut target = uri::Parts::default();
        target.path_and_query = head.uri.path_and_query().cloned();
        if config.strip_prefix && !self.route.prefix().is_empty() {
            let stripped =
                format!("/{}{}", self.path_after_prefix(&head.uri), query(&head.uri, '?'));
            target.path_and_query =
                Some(PathAndQuery::try_from(stripped).or(Err(Rejection::Malformed))?);
            head.headers.insert(headers::FORWARDED_PREFIX, headers::value(self.route.prefix())?);
        }

        // The length that the task is told always comes from the body that it will receive.
        let had_length = head.headers.remove(header::CONTENT_LENGTH).is_some();
        match body.size_hint().exact() {
            // A request such as GET needs no length for its empty body (RFC 9110, section 8.6).
            Some(0) if !had_length && head.method.is_safe() => {}
            Some(length) => {
                head.headers.insert(header::CONTENT_LENGTH, length.into());
            }
            // HTTP/2 frames mark the end of the body.
            None if is_http2 => {}
            None => {
                head.headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
            }
        }

        head.version = if is_http2 { Version::HTTP_2 } else { Version::HTTP_11 };
        if is_http2 {
            head.headers.remove(header::HOST);
            let is_tls = config.backend_tls.is_some();
            target.scheme = Some(if is_tls { uri::Scheme::HTTPS } else { uri::Scheme::HTTP });
            target.authority = Some(self.authority.clone());
        }
        head.uri = Uri::from_parts(target).or(Err(Rejection::Malformed))?;
        Ok(protocol.and_then(|protocol| {
            headers::set_upgrade(&mut head.headers, protocol);
            head.extensions.remove()
        }))
    }

    fn spawn_tunnel(&self, client: OnUpgrade, task: OnUpgrade, lease: Lease) {
        let charge = self.charge.clone();
        let backlog = self.connection.backlog.clone();
        let tunnel = async move {
            // Hold the task's connection and the memory charge until the tunnel closes.
            let _in_use = (lease, charge);
            if let Ok((client, task)) = tokio::try_join!(client, task) {
                backlog.start_tunnel();
                // Either side sees an error as a closed connection.
                let _ = tokio::io::copy_bidirectional(
                    &mut TokioIo::new(client),
                    &mut TokioIo::new(task),
                )
                .await;
            }
        };
        let eviction = self.connection.account.eviction.clone();
        self.connection.shared.connections.spawn(until_evicted(eviction, tunnel));
    }

    /// Adds the route's headers to the response, and counts and logs the request.
    fn finish(
        &self,
        outcome: Outcome,
        latency: Duration,
        entry: PendingEntry<'_>,
    ) -> Response<Content> {
        let mut response = outcome.unwrap_or_else(Rejection::into_response);
        // A visitor can quote the ID of an error.
        if response.status().is_server_error() {
            response.headers_mut().entry(REQUEST_ID).or_insert_with(|| self.request_id.clone());
        }

        for (name, value) in &self.route.response_headers {
            // A cache must not keep the proxy's error pages as long as the route's content.
            let is_error_page =
                response.status().as_u16() >= 400 && matches!(response.body(), Content::Text(_));
            let describes_content =
                name.as_str().ends_with("cache-control") || name == header::CONTENT_TYPE;
            if is_error_page && describes_content {
                continue;
            }
            if value.is_empty() {
                response.headers_mut().remove(name);
            } else {
                response.headers_mut().insert(name, value.clone());
            }
        }

        if self.route.config.forward_auth.is_some() {
            authentication::finish(&mut response);
        }

        self.route.counters.record(response.status(), latency);
        entry.finish(&response, latency);
        response
    }
}

/// Returns the query of `uri` after `separator`, or nothing if it has no query.
fn query(uri: &Uri, separator: char) -> String {
    uri.query().map(|query| format!("{separator}{query}")).unwrap_or_default()
}

fn redirect(status: StatusCode, location: &str) -> Outcome {
    let mut response = Content::text(status, format!("{status}\n"));
    response.headers_mut().insert(header::LOCATION, headers::value(location)?);
    Ok(response)
}
