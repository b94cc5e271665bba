//! Finds out whether clients reach a MinIO server's extensions, with which they can overwrite locked
//! versions. The guide "Recover from a breach" describes the proxy that prevents this.

use reqwest::header::SERVER;
use reqwest::{StatusCode, Url};
use rusty_s3::{Bucket, Credentials, S3Action};

use super::{BucketError, MAX_RESPONSE_BYTES, SIGNATURE_VALIDITY, element};
use crate::alerts::webhook::{self, WebhookError};

/// Why the lock of an exposed server does not count.
pub(super) const EXPOSED_DETAIL: &str = "MinIO lets any node overwrite locked versions; add the \
                                         proxy from the guide \"Recover from a breach\"";
/// MinIO's liveness check, which needs no credentials.
const HEALTH_PATH: &str = "/minio/health/live";
/// The name of the probe's object, and of its made-up credentials.
const PROBE_NAME: &str = "shoal-lock-probe";

/// Returns whether the server is MinIO, and receives writes that name a version. Changes nothing.
pub(super) async fn is_exposed(bucket: &Bucket) -> Result<bool, BucketError> {
    if !is_minio(bucket).await? {
        return Ok(false);
    }

    let request = webhook::client()?.put(probe_url(bucket));
    let response = request.send().await.map_err(WebhookError::from)?;
    let status = response.status();
    let body = webhook::read_body(response, MAX_RESPONSE_BYTES).await;
    Ok(!is_refused_by_proxy(status, &String::from_utf8_lossy(&body)))
}

/// Recognizes MinIO, also behind a proxy that replaces the `Server` header.
async fn is_minio(bucket: &Bucket) -> Result<bool, BucketError> {
    let url = bucket.base_url().join(HEALTH_PATH).map_err(|_| BucketError::Location)?;
    let request = webhook::client()?.get(url);
    let response = request.send().await.map_err(WebhookError::from)?;
    let server = response.headers().get(SERVER);
    let has_name = server.is_some_and(|name| name.as_bytes().starts_with(b"MinIO"));
    Ok(has_name || response.status() == StatusCode::OK)
}

/// Returns the URL of a write that names a version. No server accepts its signature.
fn probe_url(bucket: &Bucket) -> Url {
    let credentials = Credentials::new(PROBE_NAME, PROBE_NAME);
    let mut request = bucket.put_object(Some(&credentials), PROBE_NAME);
    request.query_mut().insert("versionId", "null");
    request.sign(SIGNATURE_VALIDITY)
}

/// Tells a proxy's refusal from that of the S3 server, which has an error code.
fn is_refused_by_proxy(status: StatusCode, document: &str) -> bool {
    status == StatusCode::FORBIDDEN && element(document, "Code").is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_before_the_server_protects_the_lock() {
        for (status, document, is_protected) in [
            (StatusCode::FORBIDDEN, "<html><title>403 Forbidden</title></html>", true),
            (StatusCode::FORBIDDEN, "<Error><Code>InvalidAccessKeyId</Code></Error>", false),
            (StatusCode::BAD_REQUEST, "<Error><Code>InvalidArgument</Code></Error>", false),
            (StatusCode::BAD_GATEWAY, "<html><title>502 Bad Gateway</title></html>", false),
        ] {
            assert_eq!(is_refused_by_proxy(status, document), is_protected, "{document}");
        }
    }
}
