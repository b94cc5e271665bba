//! Asks a route's auth service about a request. Only a 2xx response admits it.

use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use shoal_lock::Mutex;

use super::{Exchange, HEADER_ENTRY_BYTES, Outcome, redirect};
use crate::proxy::body::{Content, RequestBody};
use crate::proxy::forward::Destination;
use crate::proxy::forward_auth::{ForwardAuth, OriginalRequest, select};
use crate::proxy::headers;
use crate::proxy::identity::Identity;
use crate::proxy::rejection::Rejection;

/// Memory of a check, apart from its copies of the client's headers and path.
const CHECK_BYTES: usize = 8 << 10;

/// A response extension that marks an admitted request.
#[derive(Clone)]
struct Admission {
    /// The auth service's `Set-Cookie` headers.
    cookies: HeaderMap,
}

impl Exchange<'_> {
    /// Serves the request if the auth service admits it. Its body is not read until then.
    pub(super) async fn respond_if_admitted(
        &self,
        auth: &ForwardAuth,
        mut head: Parts,
        body: RequestBody,
    ) -> Outcome {
        let request_bytes = self.charge.extra_bytes();
        // The check holds a second copy of the request's headers and path.
        self.charge.set_extra_bytes(2 * request_bytes + CHECK_BYTES);
        let ports = {
            let state = self.connection.shared.state.read();
            [state.settings.http_port, state.settings.https_port]
        };

        let original =
            OriginalRequest { head: &head, authority: &self.authority, origin: self.origin, ports };
        let answer = self.ask(auth, &original).await;
        let is_decided = answer.as_ref().is_ok_and(|response| !response.status().is_server_error());
        self.route.counters.record_auth(is_decided);

        let answer = answer?;
        let sizes = answer.headers().values().map(|value| HEADER_ENTRY_BYTES + 3 * value.len());
        self.charge.set_extra_bytes(request_bytes + CHECK_BYTES + sizes.sum::<usize>());
        if !answer.status().is_success() {
            return deny(auth, &original, answer);
        }
        head.extensions.insert(Identity(select(answer.headers(), &auth.headers)));
        let cookies = select(answer.headers(), &[header::SET_COOKIE]);
        drop(answer);

        let config = &self.route.config;
        let outcome = match (&config.redirect, body.limit(config.max_body)) {
            (Some(target), _) => self.redirect_to(target, &head.uri),
            (None, Ok(body)) => self.forward(head, body).await,
            (None, Err(rejection)) => Err(rejection),
        };
        // A refreshed session may have invalidated the old cookie, so even an error carries it.
        let mut response = outcome.unwrap_or_else(Rejection::into_response);
        response.extensions_mut().insert(Admission { cookies });
        Ok(response)
    }

    /// Sends a description of the request to the auth service, and returns its response.
    async fn ask(&self, auth: &ForwardAuth, original: &OriginalRequest<'_>) -> Outcome {
        let (route, path) = auth.target.as_ref().ok_or(Rejection::AuthUnavailable)?;
        let request = original.describe(path, self.route.config.identity_headers.as_ref())?;
        let balancer = self.connection.shared.state.read().services.get(&route.service).cloned();
        let balancer = balancer.as_deref().ok_or(Rejection::AuthUnavailable)?;
        // The logs name only the tasks of the route's own service.
        let unlogged = Mutex::default();
        let destination = Destination {
            balancer,
            route,
            cookie: None,
            client: self.origin.address,
            request_id: &self.request_id,
            last_endpoint: &unlogged,
        };
        match tokio::time::timeout(auth.timeout, destination.send(request)).await {
            Ok(Ok((response, lease))) if !response.status().is_informational() => {
                Ok(response.map(|body| Content::Task { body, _lease: lease }))
            }
            _ => Err(Rejection::AuthUnavailable),
        }
    }
}

/// Turns the auth service's refusal into the response for the client.
fn deny(
    auth: &ForwardAuth,
    original: &OriginalRequest<'_>,
    mut answer: Response<Content>,
) -> Outcome {
    if answer.status() == StatusCode::UNAUTHORIZED
        && let Some(location) = auth.sign_in_url(original)
    {
        let cookies = select(answer.headers(), &[header::SET_COOKIE]);
        answer = redirect(StatusCode::SEE_OTHER, &location)?;
        answer.headers_mut().extend(cookies);
    }

    let fields = answer.headers_mut();
    if fields.contains_key(header::TRANSFER_ENCODING) {
        fields.remove(header::CONTENT_LENGTH);
    }
    let challenges = select(fields, &[header::PROXY_AUTHENTICATE]);
    headers::remove_hop_by_hop(fields, |_| false);
    fields.extend(challenges);
    if original.head.method == Method::HEAD {
        *answer.body_mut() = Content::Text(None);
    }
    Ok(answer)
}

/// Adds the auth service's cookies to the response of a protected route. Keeps them out of shared
/// caches, and refusals out of all caches, whatever headers the route or the application has set.
pub(super) fn finish(response: &mut Response<Content>) {
    let admission = response.extensions_mut().remove::<Admission>();
    let fields = response.headers_mut();
    match admission {
        Some(Admission { cookies }) if cookies.is_empty() => return,
        Some(Admission { cookies }) => {
            for (name, value) in &cookies {
                fields.append(name, value.clone());
            }
            fields.append(header::CACHE_CONTROL, HeaderValue::from_static("private"));
        }
        None => {
            fields.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
    }

    // CDNs prefer these to Cache-Control (RFC 9213).
    let overrides = fields.keys().filter(|name| {
        name.as_str().ends_with("-cache-control")
            || matches!(name.as_str(), "edge-control" | "surrogate-control" | "x-accel-expires")
    });
    let overrides: Vec<_> = overrides.cloned().collect();
    for name in overrides {
        fields.remove(name);
    }
}
