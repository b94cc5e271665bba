//! Asks an S3 server what the bucket of the backups keeps of overwritten and deleted objects.

mod minio;

use std::time::Duration;

use reqwest::Url;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use shoal_proto::v1::{BucketProtection, BucketStatus};
use shoal_proto::volume::s3_credentials;

use crate::alerts::webhook::{self, WebhookError};

/// Time after which the bucket's protection counts as unknown.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(3);
const SIGNATURE_VALIDITY: Duration = Duration::from_secs(900);
const MAX_RESPONSE_BYTES: usize = 16 << 10;
/// Maximum length of a value in a response, in bytes.
const MAX_VALUE_LEN: usize = 64;
const DEFAULT_REGION: &str = "us-east-1";
/// The error code of `GetObjectLockConfiguration` for a bucket without Object Lock.
const NO_LOCK: &str = "ObjectLockConfigurationNotFoundError";

/// Why a setting of the bucket is unknown.
#[derive(Debug, thiserror::Error)]
enum BucketError {
    #[error("the location is not a URL")]
    Location,
    #[error("the nodes use their instance role")]
    NoKey,
    #[error("the server did not answer within {INSPECT_TIMEOUT:?}")]
    Timeout,
    #[error(transparent)]
    Request(#[from] WebhookError),
    #[error("the server answered {code}")]
    Refused { code: String, region: Option<String> },
}

/// Returns the protection of the bucket at a policy's `location`, or `None` for a directory.
pub(crate) async fn inspect(location: &str, credentials: &[u8]) -> Option<BucketStatus> {
    let address = location.strip_prefix("s3:")?;
    let asked = tokio::time::timeout(INSPECT_TIMEOUT, ask(address, credentials)).await;
    let unknown =
        |error: BucketError| BucketStatus { detail: error.to_string(), ..BucketStatus::default() };
    Some(asked.unwrap_or(Err(BucketError::Timeout)).unwrap_or_else(unknown))
}

async fn ask(address: &str, variables: &[u8]) -> Result<BucketStatus, BucketError> {
    let key_id = s3_credentials::key_id(variables).ok_or(BucketError::NoKey)?;
    let secret = s3_credentials::secret_key(variables).ok_or(BucketError::NoKey)?;
    let credentials = match s3_credentials::value(variables, &["AWS_SESSION_TOKEN"]) {
        Some(token) => Credentials::new_with_token(key_id, secret, token),
        None => Credentials::new(key_id, secret),
    };

    let region = s3_credentials::value(variables, &["AWS_DEFAULT_REGION", "AWS_REGION"]);
    let mut bucket = parse(address, region.unwrap_or_else(|| DEFAULT_REGION.to_owned()))?;
    let versioning = match get(&bucket, &credentials, "versioning").await {
        // The answer to a signature for another region names the right one.
        Err(BucketError::Refused { region: Some(region), .. }) if region != bucket.region() => {
            bucket = parse(address, region)?;
            get(&bucket, &credentials, "versioning").await?
        }
        answer => answer?,
    };
    let lock = get(&bucket, &credentials, "object-lock").await;
    let status = classify(&versioning, lock)?;
    if status.protection() != BucketProtection::Locked {
        return Ok(status);
    }

    let detail = match minio::is_exposed(&bucket).await {
        Ok(false) => return Ok(status),
        Ok(true) => minio::EXPOSED_DETAIL.to_owned(),
        Err(error) => format!("its lock is unknown: {error}"),
    };
    Ok(BucketStatus { protection: BucketProtection::Versioned.into(), detail })
}

/// Parses `[SCHEME://]HOST/BUCKET[/PREFIX]`. As in restic, the scheme defaults to HTTPS.
fn parse(address: &str, region: String) -> Result<Bucket, BucketError> {
    let scheme = if address.contains("://") { "" } else { "https://" };
    let mut url = Url::parse(&format!("{scheme}{address}")).map_err(|_| BucketError::Location)?;
    let name = url.path().split('/').nth(1).unwrap_or_default().to_owned();
    url.set_path("/");
    Bucket::new(url, UrlStyle::Path, name, region).map_err(|_| BucketError::Location)
}

/// Returns the XML document of a bucket's subresource.
async fn get(
    bucket: &Bucket,
    credentials: &Credentials,
    subresource: &'static str,
) -> Result<String, BucketError> {
    let request = webhook::client()?.get(signed_url(bucket, credentials, subresource));
    let response = request.send().await.map_err(WebhookError::from)?;
    let status = response.status();
    let body = webhook::read_body(response, MAX_RESPONSE_BYTES).await;
    let document = String::from_utf8_lossy(&body).into_owned();
    if status.is_success() {
        return Ok(document);
    }

    Err(BucketError::Refused {
        code: element(&document, "Code").map_or_else(|| status.to_string(), str::to_owned),
        region: element(&document, "Region").map(str::to_owned),
    })
}

fn signed_url(bucket: &Bucket, credentials: &Credentials, subresource: &'static str) -> Url {
    // With an empty key, the request is for the bucket itself.
    let mut request = bucket.get_object(Some(credentials), "");
    request.query_mut().insert(subresource, "");
    request.sign(SIGNATURE_VALIDITY)
}

/// Interprets the answers to `GetBucketVersioning` and `GetObjectLockConfiguration`.
fn classify(
    versioning: &str,
    lock: Result<String, BucketError>,
) -> Result<BucketStatus, BucketError> {
    // A server that lacks a subresource may list the bucket instead.
    if !versioning.contains("<VersioningConfiguration") {
        return Err(BucketError::Refused { code: "with another document".into(), region: None });
    }

    let (protection, detail) = match lock {
        _ if element(versioning, "Status") != Some("Enabled") => {
            (BucketProtection::None, String::new())
        }
        Ok(lock) => match default_retention(&lock) {
            Some(retention) => (BucketProtection::Locked, retention),
            None => (BucketProtection::Versioned, "no default retention period".to_owned()),
        },
        Err(BucketError::Refused { code, .. }) if code == NO_LOCK => {
            (BucketProtection::Versioned, String::new())
        }
        Err(error) => (BucketProtection::Versioned, format!("its lock is unknown: {error}")),
    };
    Ok(BucketStatus { protection: protection.into(), detail })
}

/// Describes the lock that new objects get, such as "compliance mode, 30 days".
fn default_retention(lock: &str) -> Option<String> {
    let mode = element(lock, "Mode")?.to_lowercase();
    let (count, unit) = match element(lock, "Days") {
        Some(days) => (days, "day"),
        None => (element(lock, "Years")?, "year"),
    };
    Some(format!("{mode} mode, {count} {unit}{}", if count == "1" { "" } else { "s" }))
}

/// Returns the text of the first element `name`, if it is a single word.
fn element<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = document.split_once(&format!("<{name}>"))?;
    let (text, _) = rest.split_once('<')?;
    let is_word = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    (is_word && (1..=MAX_VALUE_LEN).contains(&text.len())).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The documents and error codes were recorded from MinIO.
    #[test]
    fn only_a_default_retention_period_counts_as_a_lock() {
        use BucketProtection::{Locked, Versioned};
        let versioned =
            "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        let plain = "<VersioningConfiguration></VersioningConfiguration>";
        let enabled = "<ObjectLockEnabled>Enabled</ObjectLockEnabled>";
        let rule = "<DefaultRetention><Mode>COMPLIANCE</Mode><Days>30</Days></DefaultRetention>";
        let refused = |code: &str| Err(BucketError::Refused { code: code.into(), region: None });
        let denied = "its lock is unknown: the server answered AccessDenied";

        for (versioning, lock, protection, detail) in [
            (versioned, Ok(rule.to_owned()), Locked, "compliance mode, 30 days"),
            (versioned, Ok(enabled.to_owned()), Versioned, "no default retention period"),
            (versioned, refused(NO_LOCK), Versioned, ""),
            (versioned, refused("AccessDenied"), Versioned, denied),
            (plain, refused(NO_LOCK), BucketProtection::None, ""),
        ] {
            let status = classify(versioning, lock).unwrap();
            assert_eq!((status.protection(), status.detail.as_str()), (protection, detail));
        }
        assert!(classify("<ListBucketResult/>", refused(NO_LOCK)).is_err());
    }

    #[test]
    fn request_is_for_the_bucket_without_the_prefix() {
        let bucket = parse("s3.example.com/backups/shop", DEFAULT_REGION.to_owned()).unwrap();
        let url = signed_url(&bucket, &Credentials::new("id", "secret"), "versioning");
        assert!(url.as_str().starts_with("https://s3.example.com/backups/?"), "{url}");
        assert!(url.query_pairs().any(|(name, _)| name == "versioning"), "{url}");
    }
}
