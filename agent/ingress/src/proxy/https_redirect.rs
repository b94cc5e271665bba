//! Redirects HTTP requests to HTTPS.

use http::request::Parts;
use http::uri::{Authority, PathAndQuery};
use http::{Response, StatusCode, header};

use super::body::Content;
use super::headers::{self, Origin};
use super::listener::Connection;
use super::rejection::Rejection;

/// Returns the redirect for a request that is not known to have used HTTPS.
pub(super) fn respond(
    connection: &Connection,
    origin: Origin,
    authority: &Authority,
    head: &Parts,
) -> Result<Response<Content>, Rejection> {
    let has = |name: &str| head.headers.contains_key(name);
    let (status, claim) = (StatusCode::PERMANENT_REDIRECT, headers::claims_https(&head.headers));
    let text = match claim {
        // The client would follow the redirect to the same CDN, without end.
        Some(true) if has("cdn-loop") || has("via") => return Err(Rejection::UntrustedProxy),
        Some(true) => format!("{status}\n\n{}\n", Rejection::UntrustedProxy),
        _ => format!("{status}\n"),
    };
    let settings = &connection.shared.state.read().settings;
    // A router or load balancer that forwards port 80 is assumed to forward port 443 as well.
    let is_forwarded = !matches!(settings.http_port, 0 | 80)
        || connection.proxy_header.is_some()
        || (origin.is_proxied && (claim.is_some() || has("x-forwarded-for")));
    let port = match (authority.port_u16(), settings.https_port) {
        (None | Some(80), _) if is_forwarded => String::new(),
        (_, 0 | 443) => String::new(),
        (_, port) => format!(":{port}"),
    };
    let target = head.uri.path_and_query().map_or("/", PathAndQuery::as_str);
    let location = headers::value(&format!("https://{}{port}{target}", authority.host()))?;
    let mut response = Content::text(status, text);
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}
