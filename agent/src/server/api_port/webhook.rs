//! Receives the webhooks of GitHub, GitLab and Gitea at `POST /hooks/git/STACK`.
//!
//! A webhook only triggers a poll. Its payload is hashed but never parsed or buffered, so a replay
//! cannot select a commit. A rejection is not an audit event, which would be a Raft write.

use std::time::Duration;

use http::header::{ALLOW, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use ring::hmac;
use tonic::Status;
use tonic::body::Body;

use crate::api::UserApi;

/// The path of a webhook, without the stack name.
pub(super) const PATH_PREFIX: &str = "/hooks/git/";
/// GitHub sends no larger payload.
const MAX_PAYLOAD_BYTES: usize = 25 << 20;
/// GitHub and GitLab wait this long for a response.
const PAYLOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Headers with the payload's HMAC-SHA256 in hexadecimal. GitHub adds the prefix `sha256=`.
const SIGNATURE_HEADERS: [&str; 2] = ["x-hub-signature-256", "x-gitea-signature"];
/// GitLab sends the secret itself.
const SECRET_HEADER: &str = "x-gitlab-token";

/// Why a webhook triggers no poll. The Git server shows the message in its list of deliveries.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error("a webhook must use POST")]
    Method,
    #[error("the webhook is not signed; set its secret, which \"ctl stack source webhook\" shows")]
    Unsigned,
    #[error(
        "wrong secret or stack name; \"ctl stack source webhook\" shows the URL and the secret"
    )]
    Forged,
    #[error("the payload is larger than {} MiB", MAX_PAYLOAD_BYTES >> 20)]
    TooLarge,
    #[error("the payload did not arrive completely")]
    Incomplete,
    #[error("{}", .0.message())]
    Unavailable(#[from] Status),
}

impl Rejection {
    fn status(&self) -> StatusCode {
        match self {
            Self::Method => StatusCode::METHOD_NOT_ALLOWED,
            Self::Unsigned | Self::Forged => StatusCode::FORBIDDEN,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Incomplete => StatusCode::REQUEST_TIMEOUT,
            Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

pub(super) async fn serve(api: &UserApi, request: Request<Body>) -> Response<Body> {
    let (status, text) = match trigger_poll(api, request).await {
        Ok(()) => (StatusCode::ACCEPTED, "accepted\n".to_owned()),
        Err(rejection) => (rejection.status(), format!("{rejection}\n")),
    };
    let mut response = Response::new(Body::new(text));
    *response.status_mut() = status;
    for (name, value) in [(CONTENT_TYPE, "text/plain; charset=utf-8"), (ALLOW, "POST")] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn trigger_poll(api: &UserApi, request: Request<Body>) -> Result<(), Rejection> {
    let (head, body) = request.into_parts();
    if head.method != Method::POST {
        return Err(Rejection::Method);
    }
    let stack = head.uri.path().strip_prefix(PATH_PREFIX).unwrap_or_default().trim_end_matches('/');
    let gate = api.gate().await?;
    let verified = verify(gate.webhook_secret(stack), &head.headers, body);
    tokio::time::timeout(PAYLOAD_TIMEOUT, verified).await.map_err(|_| Rejection::Incomplete)??;
    Ok(gate.poll_git_source(stack.to_owned()).await?)
}

/// Checks that the sender knows `secret`. Does the same work for a stack without a secret, so that
/// the response does not reveal which stacks exist.
async fn verify(secret: Option<String>, headers: &HeaderMap, body: Body) -> Result<(), Rejection> {
    let has_secret = secret.is_some();
    let secret = secret.unwrap_or_default();
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());

    let mut digest = hmac::Context::with_key(&key);
    let mut body = Limited::new(body, MAX_PAYLOAD_BYTES);
    while let Some(frame) = body.frame().await {
        match frame {
            Ok(frame) => frame.data_ref().into_iter().for_each(|data| digest.update(data)),
            Err(error) if error.is::<LengthLimitError>() => return Err(Rejection::TooLarge),
            Err(_) => return Err(Rejection::Incomplete),
        }
    }

    let header = |name: &str| headers.get(name).map(HeaderValue::as_bytes);
    let (sent, expected) = match SIGNATURE_HEADERS.into_iter().find_map(header) {
        Some(sent) => (sent.strip_prefix(b"sha256=").unwrap_or(sent), hex::encode(digest.sign())),
        None => (header(SECRET_HEADER).ok_or(Rejection::Unsigned)?, secret),
    };

    // `verify` compares the HMACs of both values in constant time.
    let is_equal = hmac::verify(&key, sent, hmac::sign(&key, expected.as_bytes()).as_ref()).is_ok();
    if is_equal && has_secret { Ok(()) } else { Err(Rejection::Forged) }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Test case 2 of RFC 4231.
    const SECRET: &str = "Jefe";
    const PAYLOAD: &str = "what do ya want for nothing?";
    const SIGNATURE: &str = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";

    async fn send(secret: Option<&str>, header: &str, payload: &str) -> Result<(), Rejection> {
        let (name, value) = header.split_once(": ").unwrap();
        let request = Request::builder().header(name, value).body(()).unwrap();
        verify(secret.map(str::to_owned), request.headers(), Body::new(payload.to_owned())).await
    }

    #[tokio::test]
    async fn accepts_each_format_only_with_the_right_secret() {
        for header in [
            format!("X-Hub-Signature-256: sha256={SIGNATURE}"),
            format!("X-Gitea-Signature: {SIGNATURE}"),
            format!("X-Gitlab-Token: {SECRET}"),
        ] {
            send(Some(SECRET), &header, PAYLOAD).await.unwrap();
            let truncated = &header[..header.len() - 2];
            for (secret, header) in [(Some("other"), &*header), (Some(SECRET), truncated)] {
                assert!(matches!(send(secret, header, PAYLOAD).await, Err(Rejection::Forged)));
            }
        }
    }

    #[tokio::test]
    async fn rejects_changed_oversized_and_unsigned_payloads() {
        let (secret, header) = (Some(SECRET), format!("X-Gitea-Signature: {SIGNATURE}"));
        assert!(matches!(send(secret, &header, "changed").await, Err(Rejection::Forged)));
        let large = " ".repeat(MAX_PAYLOAD_BYTES + 1);
        assert!(matches!(send(secret, &header, &large).await, Err(Rejection::TooLarge)));
        assert!(matches!(send(secret, "Accept: */*", PAYLOAD).await, Err(Rejection::Unsigned)));
    }

    #[tokio::test]
    async fn empty_secret_does_not_match_a_missing_source() {
        assert!(matches!(send(None, "X-Gitlab-Token: ", "").await, Err(Rejection::Forged)));
    }
}
