//! The HTTPS client for an ACME server.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::RETRY_AFTER;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Limited;
use instant_acme::{
    Account, AccountBuilder, BodyWrapper, BytesResponse, Error, HttpClient, Problem,
};
use shoal_proto::v1::AcmeSettings;

use crate::alerts::webhook::read_body;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// The `Retry-After` of renewal information that has none: six hours.
const DEFAULT_RENEWAL_RETRY_AFTER: HeaderValue = HeaderValue::from_static("21600");

struct Client(reqwest::Client);

/// A response with status 429 or 5xx. The ACME library would drop its status and its `Retry-After`,
/// so the client returns it as an error.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{status}{}", .detail.as_ref().map(|text| format!(" ({text})")).unwrap_or_default())]
pub(super) struct Busy {
    pub(super) status: StatusCode,
    pub(super) retry_after: Option<Duration>,
    detail: Option<String>,
}

impl Busy {
    /// Returns the response that has caused `error`, if it is of this kind.
    pub(super) fn of(error: &Error) -> Option<&Self> {
        let Error::Other(cause) = error else { return None };
        cause.downcast_ref()
    }

    async fn read(response: reqwest::Response) -> Self {
        let status = response.status();
        let retry_after = retry_after(response.headers(), SystemTime::now());
        let body = read_body(response, MAX_RESPONSE_BYTES).await;
        let problem = serde_json::from_slice::<Problem>(&body).ok();
        Self { status, retry_after, detail: problem.and_then(|problem| problem.detail) }
    }
}

/// Parses `Retry-After`, which has seconds or a date (RFC 9110, section 10.2.3).
fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?;
    if let Ok(seconds) = text.parse::<u32>() {
        return Some(Duration::from_secs(seconds.into()));
    }
    Some(httpdate::parse_http_date(text).ok()?.duration_since(now).unwrap_or_default())
}

/// Returns an account builder that trusts the host's root CAs and those in `settings`.
pub(super) fn account_builder(settings: &AcmeSettings) -> Result<AccountBuilder, Error> {
    let builder = reqwest::Client::builder()
        .https_only(true)
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT);
    let roots = reqwest::Certificate::from_pem_bundle(settings.ca_pem.as_bytes()).map_err(other)?;
    let builder = roots.into_iter().fold(builder, reqwest::ClientBuilder::add_root_certificate);
    Ok(Account::builder_with_http(Box::new(Client(builder.build().map_err(other)?))))
}

fn other(error: reqwest::Error) -> Error {
    Error::Other(error.into())
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let client = self.0.clone();
        Box::pin(async move {
            // ACME servers require a Content-Length, so the body must not be streamed.
            let (head, body) = request.into_parts();
            let Ok(body) = http_body_util::BodyExt::collect(body).await;
            let is_get = head.method == Method::GET;
            let request = Request::from_parts(head, body.to_bytes()).try_into().map_err(other)?;
            let response = client.execute(request).await.map_err(other)?;

            let status = response.status();
            if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
                return Err(Error::Other(Box::new(Busy::read(response).await)));
            }

            let mut response: Response<reqwest::Body> = response.into();
            // The library discards renewal information without this optional header, and panics on
            // a number that overflows the clock.
            if retry_after(response.headers(), SystemTime::now()).is_none() {
                response.headers_mut().remove(RETRY_AFTER);
                if is_get {
                    response.headers_mut().insert(RETRY_AFTER, DEFAULT_RENEWAL_RETRY_AFTER);
                }
            }
            Ok(response.map(|body| Limited::new(body, MAX_RESPONSE_BYTES)).into())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_has_seconds_or_a_date() {
        let now = httpdate::parse_http_date("Tue, 05 Jan 2027 10:00:00 GMT").unwrap();
        for (text, seconds) in [
            ("120", Some(120)),
            ("Tue, 05 Jan 2027 13:22:00 GMT", Some(12_120)),
            ("Tue, 05 Jan 2027 09:00:00 GMT", Some(0)),
            ("18446744073709551615", None),
            ("soon", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, HeaderValue::from_static(text))]);
            assert_eq!(retry_after(&headers, now), seconds.map(Duration::from_secs), "{text}");
        }
    }
}
