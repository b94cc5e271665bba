//! The URL of a Git source. Only a narrow syntax is accepted, so that `git`, `ssh` and curl cannot
//! find another host in it, or take a part of it for an option.

use std::net::Ipv6Addr;
use std::str::FromStr;

const MAX_URL_LEN: usize = 1024;

/// The transport of a [`GitUrl`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GitScheme {
    /// HTTP with TLS.
    Https,
    /// Plain HTTP.
    Http,
    /// SSH, also in the form `USER@HOST:PATH`.
    Ssh,
}

/// The parts of a repository's URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GitUrl {
    /// The transport.
    pub scheme: GitScheme,
    /// The SSH user. Empty if the URL has none.
    pub user: String,
    /// Host name in lowercase, or an IP address without brackets.
    pub host: String,
    /// The port, or the scheme's default.
    pub port: u16,
    /// The path as written. It starts with `/`, except in the form `USER@HOST:PATH`.
    pub path: String,
}

/// An invalid URL. The message omits the URL, which may contain a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum GitUrlError {
    #[error(
        "invalid Git URL: expected https://HOST/PATH, http://HOST/PATH, ssh://USER@HOST/PATH or \
         USER@HOST:PATH"
    )]
    Syntax,
    #[error(
        "invalid Git URL: it must not contain credentials, because viewers can read it; pass the \
         user name and the token separately"
    )]
    Credentials,
}

impl GitUrl {
    /// Returns whether both URLs have the same scheme, host and port.
    #[must_use]
    pub fn has_same_server(&self, other: &Self) -> bool {
        (self.scheme, &self.host, self.port) == (other.scheme, &other.host, other.port)
    }
}

/// Returns whether `text` consists of letters, digits and `extra`, and does not resemble an option.
fn is_word(text: &str, extra: &str) -> bool {
    !text.is_empty()
        && !text.starts_with('-')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || extra.contains(c))
}

/// Splits `text` into a valid host and the rest.
fn split_host(text: &str) -> Option<(&str, &str)> {
    match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']').filter(|(host, _)| host.parse::<Ipv6Addr>().is_ok()),
        None => {
            Some(text.split_at(text.find([':', '/'])?)).filter(|(host, _)| is_word(host, ".-_"))
        }
    }
}

impl FromStr for GitUrl {
    type Err = GitUrlError;

    fn from_str(text: &str) -> Result<Self, GitUrlError> {
        use GitUrlError::{Credentials, Syntax};
        let (scheme, default_port, rest) = match text.split_once("://") {
            Some(("https", rest)) => (GitScheme::Https, 443, rest),
            Some(("http", rest)) => (GitScheme::Http, 80, rest),
            Some(("ssh", rest)) => (GitScheme::Ssh, 22, rest),
            None if text.contains('@') => (GitScheme::Ssh, 22, text),
            _ => return Err(Syntax),
        };

        let (user, rest) = match rest.split_once('@') {
            Some((user, _)) if scheme != GitScheme::Ssh || user.contains(':') => {
                return Err(Credentials);
            }
            Some((user, rest)) if is_word(user, ".-_") => (user, rest),
            Some(_) => return Err(Syntax),
            None => ("", rest),
        };

        let (host, rest) = split_host(rest).ok_or(Syntax)?;
        // With a scheme, a colon introduces the port. In `USER@HOST:PATH`, it introduces the path.
        let has_scheme = text.contains("://");
        let (port, path) = match (has_scheme, rest.strip_prefix(':')) {
            (true, Some(rest)) => {
                let (port, path) = rest.split_at(rest.find('/').ok_or(Syntax)?);
                (port.parse().ok().filter(|_| is_word(port, "")).ok_or(Syntax)?, path)
            }
            (true, None) if rest.starts_with('/') => (default_port, rest),
            (false, Some(path)) => (default_port, path),
            _ => return Err(Syntax),
        };

        // `git` decodes an SSH URL before it looks for the host.
        let extra = if scheme == GitScheme::Ssh { "/.-_~+" } else { "/.-_~+%" };
        if text.len() > MAX_URL_LEN || port == 0 || !is_word(&path.replace("%20", "_"), extra) {
            return Err(Syntax);
        }
        Ok(Self {
            scheme,
            user: user.to_owned(),
            host: host.to_ascii_lowercase(),
            port,
            path: path.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_each_form() {
        for (text, parts) in [
            ("https://Git.example.com/a/b.git", ("", "git.example.com", 443, "/a/b.git")),
            ("http://[::1]:3000/a%20b", ("", "::1", 3000, "/a%20b")),
            ("ssh://git@host:2222/~ann/b", ("git", "host", 2222, "/~ann/b")),
            ("git@host:22/b.git", ("git", "host", 22, "22/b.git")),
        ] {
            let url: GitUrl = text.parse().unwrap();
            assert_eq!((&*url.user, &*url.host, url.port, &*url.path), parts);
        }
    }

    #[test]
    fn rejects_other_transports_options_and_credentials() {
        for text in [
            "/srv/a.git",
            "file:///srv/a.git",
            "ext::sh@x:y",
            "git://host/a",
            "ssh://-oProxyCommand/a",
            "ssh://host/a%40%5bother%5d/b",
            "-x@host:a",
            "git@host:-a",
            "https://token@host/a",
            "https://host/a?token=1",
            "https://host\\.other/a",
            "https://host/a\nb",
        ] {
            assert!(text.parse::<GitUrl>().is_err(), "{text}");
        }
    }
}
