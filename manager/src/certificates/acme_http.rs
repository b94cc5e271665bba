//! The HTTPS client for an ACME server.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body_util::Limited;
use instant_acme::{Account, AccountBuilder, BodyWrapper, BytesResponse, Error, HttpClient};
use shoal_proto::v1::AcmeSettings;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

struct Client(reqwest::Client);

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
            let request = Request::from_parts(head, body.to_bytes()).try_into().map_err(other)?;
            let response: Response<reqwest::Body> =
                client.execute(request).await.map_err(other)?.into();
            Ok(response.map(|body| Limited::new(body, MAX_RESPONSE_BYTES)).into())
        })
    }
}
