//! Finds the commit and the repository of a submodule (gitmodules(5)).
//!
//! `git submodule` never runs. Of `.gitmodules`, only the path of a URL is used, and it is joined to
//! the server of the source. A name, an update command or a transport there has no effect.
//!
//! Anyone who can push chooses the submodules, so the source's credentials are used only for the
//! repositories that an admin has granted.

use shoal_files::truncate_text::excerpt;
use shoal_proto::api::grant::{SUBMODULE_PREFIX, missing_grant_message};
use shoal_proto::git_url::{GitScheme, GitUrl};
use shoal_proto::text::wildcard;

use super::repository::Repository;
use super::{FetchError, RemoteRepository};

/// Why a submodule is not fetched. No message has its URL, which may contain a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmoduleError {
    /// The path cannot be passed to Git.
    #[error("its path is not valid UTF-8")]
    Path,
    /// The commit does not describe the submodule.
    #[error(".gitmodules has no URL for it")]
    NoUrl,
    /// The URL has another transport, or characters that a source's URL may not have.
    #[error("its URL in .gitmodules is not a valid HTTP, SSH or relative URL")]
    InvalidUrl,
    /// The URL names this other host.
    #[error(
        "it is on another server, {0}; mirror it on the repository's server, or commit its files"
    )]
    OtherServer(String),
    /// The repository cannot be read without the source's credentials.
    #[error("{}", missing_grant_message(subject, grant, user))]
    NotGranted {
        /// The start of the message, which names the access that needs the grant.
        subject: &'static str,
        /// The grant that would allow it.
        grant: String,
        /// The name as which the source acts.
        user: String,
    },
}

/// Returns the remote and the commit ID of the submodule at `path` in `parent`. The remote has the
/// credentials of `source`.
pub(super) async fn locate(
    source: &RemoteRepository,
    parent: &Repository,
    path: &str,
) -> Result<(RemoteRepository, String), FetchError> {
    let (blob, entry) = (format!("{}:.gitmodules", parent.id), format!("{}:{path}", parent.id));
    let list_settings = ["config", "--no-includes", "--null", "--list", "--blob", &blob];
    let find_commit = ["rev-parse", "--verify", &entry];
    let (settings, id) = tokio::join!(parent.query(&list_settings), parent.query(&find_commit));
    let (settings, id) = settings?.zip(id?).ok_or(SubmoduleError::NoUrl)?;

    let declared = declared_url(&settings, path).ok_or(SubmoduleError::NoUrl)?;
    let (url, parts) = resolve(&parent.remote.url, &parent.remote.parts, declared)?;
    Ok((RemoteRepository { url, parts, ..source.clone() }, id.trim_end().to_owned()))
}

/// Returns the grant for the repository at `path` on the source's server, unless `grants` include it.
pub(super) fn missing_grant(grants: &[String], path: &str) -> Option<String> {
    let name = repository_name(path);
    // A server may decode an escape to "../", and so leave what a wildcard stands for.
    let has_escape = name.replace("%20", "").contains('%');
    let covers =
        |pattern: &str| pattern == name || (!has_escape && wildcard::matches(pattern, name));

    let patterns = grants.iter().filter_map(|grant| grant.strip_prefix(SUBMODULE_PREFIX));
    let is_granted = patterns.map(repository_name).any(covers);
    (!is_granted).then(|| format!("{SUBMODULE_PREFIX}{name}"))
}

fn repository_name(path: &str) -> &str {
    let path = path.trim_matches('/');
    path.strip_suffix(".git").unwrap_or(path)
}

/// Returns `remote` with ".git" appended, if it uses a token and lacks that suffix.
pub(super) fn with_git_suffix(remote: &RemoteRepository) -> Option<RemoteRepository> {
    if remote.basic_auth.is_none() || remote.url.ends_with(".git") {
        return None;
    }
    let url = format!("{}.git", remote.url);
    Some(RemoteRepository { parts: url.parse().ok()?, url, ..remote.clone() })
}

/// Finds the URL for `path` in the output of `git config --null --list`. The last value counts.
fn declared_url<'a>(settings: &'a str, path: &str) -> Option<&'a str> {
    let entries = || settings.rsplit('\0').filter_map(|entry| entry.split_once('\n'));
    let section = entries()
        .filter(|(key, value)| key.starts_with("submodule.") && value.trim_end_matches('/') == path)
        .find_map(|(key, _)| key.strip_suffix(".path"))?;
    entries().find(|(key, _)| key.strip_suffix(".url") == Some(section)).map(|(_, url)| url)
}

/// Returns the URL from which to fetch a submodule whose URL is `declared`. It has the scheme, user,
/// host and port of `parent`, because the source has credentials only for those.
fn resolve(
    parent_url: &str,
    parent: &GitUrl,
    declared: &str,
) -> Result<(String, GitUrl), SubmoduleError> {
    let mut is_absolute = parent.path.starts_with('/');
    let path = if declared.starts_with("./") || declared.starts_with("../") {
        format!("{}/{declared}", parent.path)
    } else {
        let other = parse(declared).ok_or(SubmoduleError::InvalidUrl)?;
        if other.host != parent.host {
            return Err(SubmoduleError::OtherServer(excerpt(&other.host)));
        }
        is_absolute |= other.scheme == GitScheme::Ssh && other.path.starts_with('/');
        other.path
    };

    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            // Git would go on to replace the host.
            ".." if segments.is_empty() => return Err(SubmoduleError::InvalidUrl),
            ".." => segments.truncate(segments.len() - 1),
            name => segments.push(name),
        }
    }

    let server = parent_url.strip_suffix(parent.path.as_str()).ok_or(SubmoduleError::InvalidUrl)?;
    let url = format!("{server}{}{}", if is_absolute { "/" } else { "" }, segments.join("/"));
    let parts = url.parse::<GitUrl>().ok().filter(|parts| parts.has_same_server(parent));
    Ok((url, parts.ok_or(SubmoduleError::InvalidUrl)?))
}

/// Parses an absolute URL, which may have credentials or Git's own protocol. Neither is used.
fn parse(url: &str) -> Option<GitUrl> {
    let Some(("http" | "https" | "git", rest)) = url.split_once("://") else {
        return url.parse().ok();
    };
    let (authority, path) = rest.split_once('/')?;
    let host = authority.rsplit('@').next()?;
    format!("https://{host}/{path}").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::SubmoduleError::{InvalidUrl, OtherServer};
    use super::*;

    const HTTPS: &str = "https://git.lan:3000/acme/shop.git";
    const SCP: &str = "git@git.lan:acme/shop.git";
    const SSH: &str = "ssh://git@git.lan:2222/acme/shop";

    fn resolved(parent: &str, declared: &str) -> Result<String, SubmoduleError> {
        resolve(parent, &parent.parse().unwrap(), declared).map(|(url, _)| url)
    }

    #[test]
    fn urls_of_the_same_host_use_the_transport_of_the_source() {
        for (parent, declared, expected) in [
            (HTTPS, "../lib.git", "https://git.lan:3000/acme/lib.git"),
            (HTTPS, "../../ann/lib/", "https://git.lan:3000/ann/lib"),
            (HTTPS, "./lib", "https://git.lan:3000/acme/shop.git/lib"),
            (HTTPS, "git@GIT.lan:ann/lib.git", "https://git.lan:3000/ann/lib.git"),
            (HTTPS, "http://ann:secret@git.lan:2375/lib", "https://git.lan:3000/lib"),
            (HTTPS, "git://git.lan/lib", "https://git.lan:3000/lib"),
            (SCP, "../lib.git", "git@git.lan:acme/lib.git"),
            (SCP, "https://git.lan/ann/lib.git", "git@git.lan:ann/lib.git"),
            (SCP, "root@git.lan:/srv/lib", "git@git.lan:/srv/lib"),
            (SSH, "git@git.lan:ann/lib", "ssh://git@git.lan:2222/ann/lib"),
        ] {
            assert_eq!(resolved(parent, declared).unwrap(), expected);
        }
    }

    #[test]
    fn no_url_selects_another_host_a_program_or_a_local_path() {
        for parent in [HTTPS, SCP, SSH] {
            for declared in
                ["https://evil.lan/a", "git@evil.lan:a", "https://git.lan:x@evil.lan/git.lan/a"]
            {
                assert_eq!(resolved(parent, declared), Err(OtherServer("evil.lan".into())));
            }
            for declared in [
                "ext::sh -c id",             // CVE-2015-7545
                "ssh://-oProxyCommand=id/a", // CVE-2017-1000117
                "-u./payload",               // CVE-2018-17456
                "https://git.lan/a\nhost=b", // CVE-2020-5260
                "https:///git.lan/a",        // CVE-2020-11008
                "file:///var/lib/shoal",     // CVE-2022-39253
                "/var/lib/shoal",
                "../../../evil.lan/a",
                "../a@evil.lan:b",
                "../a;id",
            ] {
                assert_eq!(resolved(parent, declared), Err(InvalidUrl), "{parent} {declared}");
            }
        }
        assert_eq!(resolved(SCP, "../../-oProxyCommand"), Err(InvalidUrl));
    }

    #[test]
    fn credentials_are_only_for_granted_repositories() {
        for (grant, path, missing) in [
            ("submodule=acme/lib", "/acme/lib.git", None),
            ("submodule=/acme/lib.git", "acme/lib", None),
            ("submodule=acme/*", "/acme/tools/my%20lib", None),
            ("submodule=acme/a%2Bb", "/acme/a%2Bb", None),
            ("host", "/acme/lib.git", Some("submodule=acme/lib")),
            ("image=*", "/acme/lib.git", Some("submodule=acme/lib")),
            ("submodule=acme/lib", "/acme/lib-keys", Some("submodule=acme/lib-keys")),
            ("submodule=acme/*", "/acme-bank/lib", Some("submodule=acme-bank/lib")),
            ("submodule=acme/*", "/acme/%2E%2E/bank", Some("submodule=acme/%2E%2E/bank")),
        ] {
            let found = missing_grant(&[grant.to_owned()], path);
            assert_eq!(found.as_deref(), missing, "{grant} {path}");
        }
    }

    #[test]
    fn url_is_found_by_path_whatever_the_name() {
        let settings = "submodule.../../hooks.path\nlib\0submodule.../../hooks.url\nold\0\
                        submodule.lib.path\nother\0submodule.lib.url\nwrong\0\
                        submodule.../../hooks.update\n!id\0submodule.../../hooks.url\nnew\0";
        assert_eq!(declared_url(settings, "lib"), Some("new"));
        assert_eq!(declared_url(settings, "lib\r"), None);
    }
}
