//! Finds a repository's LFS server (Git LFS API, "Server Discovery"), and decides which request gets
//! which credentials.

use std::collections::BTreeMap;
use std::io;

use reqwest::Url;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;
use shoal_proto::git_url::GitScheme;

use super::server_error;
use crate::git::transport::Transport;
use crate::git::{FetchError, RemoteRepository};

/// A URL with the headers that the server wants for it. Has no `Debug` because of them.
#[derive(Deserialize)]
pub(super) struct Link {
    href: String,
    header: Option<BTreeMap<String, String>>,
}

/// The base URL of an LFS server, and the headers that authenticate to it.
pub(super) struct Endpoint {
    url: Url,
    headers: HeaderMap,
}

impl Link {
    fn parse(&self) -> io::Result<(Url, HeaderMap)> {
        let invalid = || io::Error::other("the server sent an invalid link");
        let url = Url::parse(&self.href).map_err(|_| invalid())?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(invalid());
        }

        let mut headers = HeaderMap::new();
        for (name, value) in self.header.iter().flatten() {
            let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| invalid())?;
            let value = HeaderValue::from_str(value).map_err(|_| invalid())?;
            headers.try_insert(name, value).map_err(|_| invalid())?;
        }
        Ok((url, headers))
    }
}

impl Endpoint {
    pub(super) async fn discover(
        transport: &Transport<'_>,
        remote: &RemoteRepository,
    ) -> Result<Self, FetchError> {
        let link = if remote.parts.scheme == GitScheme::Ssh {
            let output = transport.authenticate_lfs().await.map_err(|error| match error {
                FetchError::Remote(cause) => server_error(format!("git-lfs-authenticate: {cause}")),
                other => other,
            })?;
            let link = serde_json::from_str::<Link>(&output);
            link.map_err(|_| server_error("the output of git-lfs-authenticate is malformed"))?
        } else {
            http_link(&remote.url, remote.basic_auth.as_deref())
        };
        let (url, headers) = link.parse().map_err(server_error)?;
        Ok(Self { url, headers })
    }

    pub(super) fn batch_request(&self) -> (Url, HeaderMap) {
        let mut url = self.url.clone();
        url.set_path(&format!("{}/objects/batch", self.url.path().trim_end_matches('/')));
        (url, self.headers.clone())
    }

    /// Returns the request for a link to an object. Only the endpoint's origin gets its credentials.
    pub(super) fn download_request(&self, link: &Link) -> io::Result<(Url, HeaderMap)> {
        let (mut url, mut headers) = link.parse()?;
        let Some(credentials) = self.headers.get(AUTHORIZATION) else { return Ok((url, headers)) };

        // Gitea and GitLab repeat the request's credentials in links to themselves, under their
        // configured name. That need not be the name by which the source knows the server.
        let secret = credentials.to_str().unwrap_or_default().rsplit(' ').next().unwrap_or("");
        let mut values = link.header.iter().flat_map(BTreeMap::values);
        if !secret.is_empty() && values.any(|value| value.contains(secret)) {
            let mut own = self.url.clone();
            own.set_path(url.path());
            own.set_query(url.query());
            url = own;
        }

        if url.origin() == self.url.origin() && !headers.contains_key(AUTHORIZATION) {
            headers.insert(AUTHORIZATION, credentials.clone());
        }
        Ok((url, headers))
    }
}

fn http_link(repository_url: &str, basic_auth: Option<&str>) -> Link {
    let base = repository_url.trim_end_matches('/');
    let href = format!("{}.git/info/lfs", base.strip_suffix(".git").unwrap_or(base));
    let header = basic_auth.map(|credentials| {
        BTreeMap::from([("Authorization".to_owned(), format!("Basic {credentials}"))])
    });
    Link { href, header }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(repository_url: &str) -> Endpoint {
        let (url, headers) = http_link(repository_url, Some("c2VjcmV0")).parse().unwrap();
        Endpoint { url, headers }
    }

    #[test]
    fn batch_url_follows_the_repository() {
        for url in ["https://git.lan/a/b", "https://git.lan/a/b/", "https://git.lan/a/b.git"] {
            let (batch, _) = endpoint(url).batch_request();
            assert_eq!(batch.as_str(), "https://git.lan/a/b.git/info/lfs/objects/batch");
        }
    }

    #[test]
    fn credentials_go_only_to_the_origin_of_the_endpoint() {
        let own = Some("Basic c2VjcmV0");
        for (href, header, expected_url, expected_header) in [
            ("https://git.lan/o", None, "https://git.lan/o", own),
            ("https://git.lan/o", Some("Bearer x"), "https://git.lan/o", Some("Bearer x")),
            ("https://s3.lan/o?sig=1", None, "https://s3.lan/o?sig=1", None),
            ("https://s3.lan/o", Some("RemoteAuth x"), "https://s3.lan/o", Some("RemoteAuth x")),
            ("http://git.lan/o", None, "http://git.lan/o", None),
            ("https://git.lan:444/o", None, "https://git.lan:444/o", None),
            ("http://other.lan:3000/o?a", own, "https://git.lan/o?a", own),
            ("http://other.lan//evil.lan/o", own, "https://git.lan//evil.lan/o", own),
        ] {
            let header =
                header.map(|value| BTreeMap::from([("authorization".into(), value.into())]));
            let link = Link { href: href.into(), header };
            let (url, headers) = endpoint("https://git.lan/a").download_request(&link).unwrap();
            let sent = headers.get(AUTHORIZATION).map(|value| value.to_str().unwrap());
            assert_eq!((url.as_str(), sent), (expected_url, expected_header), "{href}");
        }
    }
}
