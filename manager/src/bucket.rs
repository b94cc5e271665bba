//! Asks an S3 server what the bucket of the backups keeps of overwritten and deleted objects.

mod minio;
mod provider;

use std::time::Duration;

use reqwest::{Client, Url};
use roxmltree::Document;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use shoal_proto::v1::{BucketProtection, BucketStatus};
use shoal_proto::volume::s3_credentials;

use crate::alerts::webhook::{self, WebhookError};
use provider::Provider;

/// Time after which the bucket's protection counts as unknown.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(3);
const SIGNATURE_VALIDITY: Duration = Duration::from_secs(900);
const MAX_RESPONSE_BYTES: usize = 16 << 10;
/// Maximum length of a value in a response, in bytes.
const MAX_VALUE_LEN: usize = 64;
const DEFAULT_REGION: &str = "us-east-1";
/// The error code of `GetObjectLockConfiguration` for a bucket without Object Lock.
const NO_LOCK: &str = "ObjectLockConfigurationNotFoundError";
/// The error code of a server that lacks an operation.
const NOT_IMPLEMENTED: &str = "NotImplemented";
/// The header in which a server names a bucket's region, also when it refuses a request.
const REGION_HEADER: &str = "x-amz-bucket-region";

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
    let asking = async { ask(&webhook::client()?, address, credentials).await };
    let asked = tokio::time::timeout(INSPECT_TIMEOUT, asking).await;
    let unknown =
        |error: BucketError| BucketStatus { detail: error.to_string(), ..BucketStatus::default() };
    Some(asked.unwrap_or(Err(BucketError::Timeout)).unwrap_or_else(unknown))
}

async fn ask(
    client: &Client,
    address: &str,
    variables: &[u8],
) -> Result<BucketStatus, BucketError> {
    let mut bucket = parse(address, s3_credentials::region(variables))?;
    // R2 refuses the question if the key may only access objects.
    if Provider::of(bucket.base_url()) == Provider::CloudflareR2 {
        return Ok(without_versioning("Cloudflare R2"));
    }

    let key_id = s3_credentials::key_id(variables).ok_or(BucketError::NoKey)?;
    let secret = s3_credentials::secret_key(variables).ok_or(BucketError::NoKey)?;
    let credentials = match s3_credentials::value(variables, &["AWS_SESSION_TOKEN"]) {
        Some(token) => Credentials::new_with_token(key_id, secret, token),
        None => Credentials::new(key_id, secret),
    };

    let mut versioning = get(client, &bucket, &credentials, "versioning").await;
    // The answer to a request for another region names the right one.
    if let Err(BucketError::Refused { region: Some(region), .. }) = &versioning
        && region != bucket.region()
    {
        bucket = parse(address, Some(region.clone()))?;
        versioning = get(client, &bucket, &credentials, "versioning").await;
    }
    let versioning = match versioning {
        Err(BucketError::Refused { code, .. }) if code == NOT_IMPLEMENTED => {
            return Ok(without_versioning("the server"));
        }
        answer => answer?,
    };

    let lock = get(client, &bucket, &credentials, "object-lock").await;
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

fn without_versioning(server: &str) -> BucketStatus {
    let detail = format!("{server} has no versioning");
    BucketStatus { protection: BucketProtection::None.into(), detail }
}

/// Parses `[SCHEME://]HOST/BUCKET[/PREFIX]`. As in restic, the scheme defaults to HTTPS, and an
/// endpoint of AWS stands for that of the bucket's region.
fn parse(address: &str, region: Option<String>) -> Result<Bucket, BucketError> {
    let scheme = if address.contains("://") { "" } else { "https://" };
    let mut url = Url::parse(&format!("{scheme}{address}")).map_err(|_| BucketError::Location)?;
    let name = url.path().split('/').nth(1).unwrap_or_default().to_owned();
    url.set_path("/");

    let provider = Provider::of(&url);
    let region = region.filter(|region| is_word(region)).or_else(|| provider.region());
    let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
    if let Some(host) = provider.host_for(&region) {
        url.set_host(Some(&host)).map_err(|_| BucketError::Location)?;
    }
    Bucket::new(url, UrlStyle::Path, name, region).map_err(|_| BucketError::Location)
}

/// Returns the XML document of a bucket's subresource.
async fn get(
    client: &Client,
    bucket: &Bucket,
    credentials: &Credentials,
    subresource: &'static str,
) -> Result<String, BucketError> {
    let request = client.get(signed_url(bucket, credentials, subresource));
    let response = request.send().await.map_err(WebhookError::from)?;
    let status = response.status();
    let header = response.headers().get(REGION_HEADER).and_then(|value| value.to_str().ok());
    let region = header.filter(|region| is_word(region)).map(str::to_owned);
    let body = webhook::read_body(response, MAX_RESPONSE_BYTES).await;
    let document = String::from_utf8_lossy(&body).into_owned();
    if status.is_success() {
        return Ok(document);
    }

    Err(BucketError::Refused {
        code: element(&document, "Code").unwrap_or_else(|| status.to_string()),
        region: region.or_else(|| element(&document, "Region")),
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
    let is_expected = Document::parse(versioning)
        .is_ok_and(|document| document.root_element().has_tag_name("VersioningConfiguration"));
    if !is_expected {
        return Err(BucketError::Refused { code: "with another document".into(), region: None });
    }

    let (protection, detail) = match lock {
        _ if element(versioning, "Status").as_deref() != Some("Enabled") => {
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
fn element(document: &str, name: &str) -> Option<String> {
    let document = Document::parse(document).ok()?;
    let text = document.descendants().find(|node| node.has_tag_name(name))?.text()?;
    is_word(text).then(|| text.to_owned())
}

fn is_word(text: &str) -> bool {
    (1..=MAX_VALUE_LEN).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// Asks a local server under the name `host`. `answer` maps the head of a request to the status,
    /// any headers and the body of the response.
    async fn ask_stand_in(host: &str, answer: fn(&str) -> (&str, &str)) -> BucketStatus {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let local = listener.local_addr().unwrap();
        let serve = async {
            loop {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut head = String::new();
                while stream.read_line(&mut head).await.unwrap() > "\r\n".len() {}
                let (status, body) = answer(&head);
                let response = format!("HTTP/1.1 {status}\r\nconnection: close\r\n\r\n{body}");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        };

        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut client = Client::builder().no_proxy();
        for name in [host, "s3.us-east-1.amazonaws.com", "s3.eu-west-1.amazonaws.com"] {
            client = client.resolve(name, local);
        }
        let client = client.build().unwrap();
        let address = format!("http://{host}:{}/backups", local.port());
        let key = b"AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=secret";
        tokio::select! {
            status = ask(&client, &address, key) => status.unwrap(),
            () = serve => unreachable!(),
        }
    }

    /// AWS redirects a path-style request at another region's endpoint, and sends no `Location`.
    #[tokio::test]
    async fn follows_aws_to_the_region_of_the_bucket() {
        fn aws(head: &str) -> (&str, &str) {
            if !head.contains("s3.eu-west-1.amazonaws.com") || !head.contains("%2Feu-west-1%2F") {
                let error = "<Error><Code>PermanentRedirect</Code></Error>";
                ("301 Moved Permanently\r\nx-amz-bucket-region: eu-west-1", error)
            } else if head.contains("versioning") {
                (
                    "200 OK",
                    "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
                )
            } else {
                (
                    "404 Not Found",
                    "<Error><Code>ObjectLockConfigurationNotFoundError</Code></Error>",
                )
            }
        }
        for host in ["s3.amazonaws.com", "s3.us-east-1.amazonaws.com", "s3.eu-west-1.amazonaws.com"]
        {
            let status = ask_stand_in(host, aws).await;
            assert_eq!((status.protection(), &*status.detail), (BucketProtection::Versioned, ""));
        }
    }

    #[tokio::test]
    async fn server_without_versioning_does_not_protect_the_backups() {
        let denied =
            ask_stand_in("id.eu.r2.cloudflarestorage.com", |_| ("403 Forbidden", "")).await;
        assert_eq!(denied, without_versioning("Cloudflare R2"));
        let lacking = ask_stand_in("s3.example.com", |_| {
            ("501 Not Implemented", "<Error><Code>NotImplemented</Code></Error>")
        });
        assert_eq!(lacking.await.protection(), BucketProtection::None);
    }

    #[test]
    fn endpoint_and_region_fit_each_other() {
        for (host, configured, expected_host, region) in [
            ("s3.amazonaws.com", None, "s3.us-east-1.amazonaws.com", "us-east-1"),
            ("s3.amazonaws.com", Some("eu-west-1"), "s3.eu-west-1.amazonaws.com", "eu-west-1"),
            ("s3.amazonaws.com", Some("a.test/"), "s3.us-east-1.amazonaws.com", "us-east-1"),
            ("s3-us-west-2.amazonaws.com", None, "s3.us-west-2.amazonaws.com", "us-west-2"),
            (
                "s3.dualstack.us-west-2.amazonaws.com",
                Some("a"),
                "s3.dualstack.a.amazonaws.com",
                "a",
            ),
            ("s3-fips.us-east-2.amazonaws.com", Some("a"), "s3-fips.us-east-2.amazonaws.com", "a"),
            ("fsn1.your-objectstorage.com", None, "fsn1.your-objectstorage.com", "fsn1"),
            ("s3.amazonaws.com.example.com", Some("a"), "s3.amazonaws.com.example.com", "a"),
        ] {
            let bucket = parse(&format!("{host}/backups"), configured.map(str::to_owned)).unwrap();
            assert_eq!(
                (bucket.base_url().host_str(), bucket.region()),
                (Some(expected_host), region)
            );
        }
    }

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
    fn reads_documents_with_a_declaration_and_a_namespace() {
        let versioning = r#"<?xml version="1.0" encoding="UTF-8"?>
            <VersioningConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/">
                <!-- <Status>Suspended</Status> -->
                <Status>Enabled</Status>
            </VersioningConfiguration>"#;
        let status = classify(versioning, Ok(String::new())).unwrap();
        assert_eq!(status.protection(), BucketProtection::Versioned);
    }

    #[test]
    fn request_is_for_the_bucket_without_the_prefix() {
        let bucket = parse("s3.example.com/backups/shop", None).unwrap();
        let url = signed_url(&bucket, &Credentials::new("id", "secret"), "versioning");
        assert!(url.as_str().starts_with("https://s3.example.com/backups/?"), "{url}");
        assert!(url.query_pairs().any(|(name, _)| name == "versioning"), "{url}");
    }
}
