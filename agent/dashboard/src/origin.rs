//! Keeps other websites out: `Host` and `Origin` checks, and the security headers.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::uri::Authority;
use http::{HeaderValue, Method, StatusCode, header};

use crate::Access;

const SECURITY_HEADERS: [(&str, &str); 6] = [
    // The terminal and the editor generate style elements.
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; \
         img-src 'self' data:; font-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'self'; frame-ancestors 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

/// The origin under which the browser sees the dashboard. Handlers find it in the extensions.
#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) is_https: bool,
    pub(crate) authority: Authority,
}

pub(crate) async fn protect(
    State(access): State<Access>,
    mut request: Request,
    next: Next,
) -> Response {
    let mut response = match check(&access, &request) {
        Some(origin) => {
            request.extensions_mut().insert(origin);
            next.run(request).await
        }
        None => (StatusCode::FORBIDDEN, "The Host or Origin header is not the dashboard's.\n")
            .into_response(),
    };
    for (name, value) in SECURITY_HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

fn check(access: &Access, request: &Request) -> Option<Origin> {
    let headers = request.headers();
    let host = || Authority::try_from(headers.get(header::HOST)?.as_bytes()).ok();
    let authority = request.uri().authority().cloned().or_else(host)?;
    let is_https = matches!(access, Access::Token(_));
    // DNS rebinding gives a website a name for this server. Over HTTPS, the certificate prevents it.
    if !is_https && !matches!(authority.host(), "127.0.0.1" | "localhost" | "[::1]") {
        return None;
    }
    let is_allowed = match headers.get(header::ORIGIN) {
        Some(origin) => {
            *origin == format!("{}://{authority}", if is_https { "https" } else { "http" })
        }
        None => {
            matches!(*request.method(), Method::GET | Method::HEAD)
                && !headers.contains_key(header::UPGRADE)
        }
    };
    is_allowed.then_some(Origin { is_https, authority })
}
