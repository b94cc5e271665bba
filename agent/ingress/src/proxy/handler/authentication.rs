//! Asks a route's auth service about a request. Only a 2xx response admits it.

use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, header};

use super::{Exchange, HEADER_ENTRY_BYTES, Outcome, redirect};
use crate::proxy::body::{Content, RequestBody};
use crate::proxy::forward::Destination;
use crate::proxy::forward_auth::{ForwardAuth, OriginalRequest, select};
use crate::proxy::headers;
use crate::proxy::identity::Identity;
use crate::proxy::rejection::Rejection;

/// Memory of a check, apart from its copies of the client's headers and path.
const CHECK_BYTES: usize = 8 << 10;

impl Exchange<'_> {
    /// Serves the request if the auth service admits it. Its body is not read until then.
    pub(super) async fn respond_if_admitted(
        &self,
        auth: &ForwardAuth,
        mut head: Parts,
        body: RequestBody,
    ) -> Outcome {
        let request_bytes = self.charge.extra_bytes();
        self.charge.set_extra_bytes(2 * request_bytes + CHECK_BYTES);
        let original =
            OriginalRequest { head: &head, authority: &self.authority, origin: self.origin };
        let answer = self.ask(auth, &original).await;
        let is_decided = answer.as_ref().is_ok_and(|one| !one.status().is_server_error());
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
        if cookies.is_empty() {
            return outcome;
        }
        // A refreshed session may have invalidated the old cookie, so even an error carries it.
        let mut response = outcome.unwrap_or_else(Rejection::into_response);
        for (name, value) in &cookies {
            response.headers_mut().append(name, value.clone());
        }
        response.headers_mut().append(header::CACHE_CONTROL, HeaderValue::from_static("private"));
        Ok(response)
    }

    async fn ask(&self, auth: &ForwardAuth, original: &OriginalRequest<'_>) -> Outcome {
        let (route, path) = auth.target.as_ref().ok_or(Rejection::AuthUnavailable)?;
        let request = original.describe(path, self.route.config.identity_headers.as_ref())?;
        let balancer = self.connection.shared.state.read().services.get(&route.service).cloned();
        let balancer = balancer.as_deref().ok_or(Rejection::AuthUnavailable)?;
        let destination = Destination { balancer, route, cookie: None };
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
    // A cache would store the refusal under the URL of the protected page.
    fields.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if original.head.method == Method::HEAD {
        *answer.body_mut() = Content::Text(None);
    }
    Ok(answer)
}
