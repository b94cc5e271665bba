//! Chooses where a source's commit statuses go.
//!
//! Their token can often push to many repositories. Only admins therefore set it, its API, and the
//! URL and the CA that it is used with.

use shoal_proto::git_url::{GitScheme, GitUrl};
use shoal_proto::v1::{GitForge, GitForgeKind, GitForgeSettings, GitSourceSpec};

use crate::access::Denied;
use crate::git_source::{Caller, SourceError};
use crate::store::GitSource;

const MAX_TOKEN_LEN: usize = 4096;

/// The public servers, whose kind and API are known.
const PUBLIC_SERVERS: [(&str, GitForgeKind, &str); 4] = [
    ("github.com", GitForgeKind::Github, "https://api.github.com"),
    ("gitlab.com", GitForgeKind::Gitlab, "https://gitlab.com/api/v4"),
    ("codeberg.org", GitForgeKind::Gitea, "https://codeberg.org/api/v1"),
    ("gitea.com", GitForgeKind::Gitea, "https://gitea.com/api/v1"),
];

fn invalid(field: &str, expected: &'static str) -> SourceError {
    SourceError::Invalid { field: field.to_owned(), expected }
}

/// Applies `settings` to a source whose spec was `old_spec` before the same request.
pub(in crate::git_source) fn configure(
    source: &mut GitSource,
    old_spec: &GitSourceSpec,
    settings: Option<&GitForgeSettings>,
    caller: Caller<'_>,
) -> Result<(), SourceError> {
    let is_moved = old_spec.url != source.spec.url;
    let is_redirected =
        source.status.forge.is_some() && (is_moved || old_spec.ca_pem != source.spec.ca_pem);
    if settings.is_none() && !is_redirected {
        return Ok(());
    }
    if caller.access.is_some() {
        let subject = "changing where a Git source posts commit statuses".to_owned();
        return Err(Denied::Admin { subject }.into());
    }

    let url: GitUrl = source.spec.url.parse()?;
    let has_same_host = old_spec.url.parse::<GitUrl>().is_ok_and(|old| old.host == url.host);
    match settings {
        None if !has_same_host => {
            let expected = "a new status token for the new server, or the removal of the old one";
            return Err(invalid("commit statuses", expected));
        }
        None => {}
        Some(settings) if settings.token.is_empty() => turn_off(source),
        Some(settings) => {
            let old = source.status.forge.take().filter(|_| has_same_host);
            source.status.forge = Some(select_forge(&url, old, settings)?);
            source.secrets.status_token.clone_from(&settings.token);
        }
    }

    // Posting the latest status again shows at once whether the settings work.
    if let Some(forge) = &mut source.status.forge {
        forge.posted = None;
        forge.error.clear();
        if is_moved {
            forge.backlog.clear();
        }
    }
    Ok(())
}

/// Makes `source` post its statuses where `original` does. Its own progress remains if that is unchanged.
pub(in crate::git_source) fn copy(original: &GitSource, source: &mut GitSource) {
    let Some(GitForge { kind, api_url, .. }) = &original.status.forge else {
        return turn_off(source);
    };
    let own = source.status.forge.take().filter(|own| own.api_url == *api_url);
    source.status.forge =
        Some(GitForge { kind: *kind, api_url: api_url.clone(), ..own.unwrap_or_default() });
    source.secrets.status_token.clone_from(&original.secrets.status_token);
}

/// Stops posting statuses, and deletes their token.
pub(in crate::git_source) fn turn_off(source: &mut GitSource) {
    source.status.forge = None;
    source.secrets.status_token.clear();
}

/// Completes `settings` with those of the `old` forge, or with the defaults for the repository.
fn select_forge(
    url: &GitUrl,
    old: Option<GitForge>,
    settings: &GitForgeSettings,
) -> Result<GitForge, SourceError> {
    let is_token = settings.token.bytes().all(|byte| byte.is_ascii_graphic());
    if !is_token || settings.token.len() > MAX_TOKEN_LEN {
        return Err(invalid("status token", "one word of ASCII characters"));
    }

    let old = old.unwrap_or_default();
    let public = PUBLIC_SERVERS.into_iter().find(|(host, ..)| *host == url.host);
    let public_kind = public.map(|(_, kind, _)| kind).unwrap_or_default();
    let kind = [settings.kind(), old.kind(), public_kind]
        .into_iter()
        .find(|kind| *kind != GitForgeKind::Unspecified)
        .ok_or_else(|| invalid("forge", "the kind of Git server (--forge gitea, for example)"))?;

    let api_url = match public {
        _ if !settings.api_url.is_empty() => settings.api_url.trim_end_matches('/').to_owned(),
        _ if old.kind() == kind => old.api_url,
        Some((.., api_url)) => api_url.to_owned(),
        None => default_api_url(url, kind)?,
    };
    let api = format!("{api_url}/").parse::<GitUrl>();
    if !api.is_ok_and(|api| api.scheme != GitScheme::Ssh) {
        return Err(invalid("forge URL", "the API's URL, such as https://git.example.com/api/v1"));
    }
    Ok(GitForge { kind: kind.into(), api_url, backlog: old.backlog, ..GitForge::default() })
}

/// Returns the API of the self-hosted server that has the repository at `url`.
fn default_api_url(url: &GitUrl, kind: GitForgeKind) -> Result<String, SourceError> {
    let (scheme, default_port) = match url.scheme {
        GitScheme::Https => ("https", 443),
        GitScheme::Http => ("http", 80),
        GitScheme::Ssh => {
            let expected = "the API URL (--forge-url), because an SSH URL does not have the API's \
                 address";
            return Err(invalid("forge URL", expected));
        }
    };
    let host = if url.host.contains(':') { format!("[{}]", url.host) } else { url.host.clone() };
    let port = if url.port == default_port { String::new() } else { format!(":{}", url.port) };

    Ok(match kind {
        GitForgeKind::Github if host.ends_with(".ghe.com") => format!("{scheme}://api.{host}"),
        GitForgeKind::Github => format!("{scheme}://{host}{port}/api/v3"),
        GitForgeKind::Gitlab => format!("{scheme}://{host}{port}/api/v4"),
        GitForgeKind::Gitea | GitForgeKind::Unspecified => {
            // Gitea can be installed below a path, which then precedes OWNER/NAME.
            let root = url.path.trim_end_matches('/').rsplitn(3, '/').nth(2).unwrap_or_default();
            format!("{scheme}://{host}{port}{root}/api/v1")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_follows_from_the_url_unless_it_is_an_own_ssh_server() {
        use GitForgeKind::{Gitea, Github, Gitlab, Unspecified};
        for (url, kind, expected) in [
            ("git@github.com:acme/shop.git", Unspecified, Some("https://api.github.com")),
            ("https://gitlab.com/a/b/shop", Unspecified, Some("https://gitlab.com/api/v4")),
            ("https://x.org/acme/shop.git", Github, Some("https://x.org/api/v3")),
            ("https://x.ghe.com/acme/shop.git", Github, Some("https://api.x.ghe.com")),
            ("https://x.org/a/b/shop.git", Gitlab, Some("https://x.org/api/v4")),
            ("http://[::1]:3000/acme/shop.git", Gitea, Some("http://[::1]:3000/api/v1")),
            ("https://x.org/git/acme/shop/", Gitea, Some("https://x.org/git/api/v1")),
            ("https://x.org/acme/shop.git", Unspecified, None),
            ("git@x.org:acme/shop.git", Gitea, None),
        ] {
            let settings = GitForgeSettings { kind: kind.into(), ..GitForgeSettings::default() };
            let forge = select_forge(&url.parse().unwrap(), None, &settings).ok();
            assert_eq!(forge.as_ref().map(|forge| forge.api_url.as_str()), expected, "{url}");
        }
    }
}
