//! Pins the host keys of an SSH server. A scanned key is trusted only if the user confirms it.

use std::io::IsTerminal;

use anyhow::{bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use sha2::{Digest as _, Sha256};
use shoal_proto::git_url::{GitScheme, GitUrl};
use shoal_proto::v1::{GitSourceSpec, ScanGitHostKeysRequest};

use crate::client::Client;
use crate::ui::confirm;

const FINGERPRINT_PREFIX: &str = "SHA256:";

/// Sets the host keys of `spec` to the `given` keys or fingerprints, or prompts if it has none.
pub(super) async fn pin(
    client: &Client,
    stack: &str,
    spec: &mut GitSourceSpec,
    given: &[String],
) -> anyhow::Result<()> {
    let GitUrl { scheme, host, .. } = spec.url.parse()?;
    let needs_keys = scheme == GitScheme::Ssh && spec.host_keys.is_empty();
    if given.is_empty() && !needs_keys {
        return Ok(());
    }
    ensure!(scheme == GitScheme::Ssh, "--git-host-key needs an SSH URL");

    let (fingerprints, lines): (Vec<_>, Vec<_>) =
        given.iter().partition(|text| text.starts_with(FINGERPRINT_PREFIX));
    spec.host_keys.clear();
    for text in lines {
        spec.host_keys.extend(parse(text)?);
    }
    if !given.is_empty() && fingerprints.is_empty() {
        return Ok(());
    }

    let request = ScanGitHostKeysRequest { stack: stack.to_owned(), url: spec.url.clone() };
    let offered = super::sources(client).scan_git_host_keys(request).await?.into_inner().host_keys;
    let is_given =
        |key: &&String| fingerprint(key).is_some_and(|hash| fingerprints.contains(&&hash));
    spec.host_keys.extend(offered.iter().filter(is_given).cloned());
    if !spec.host_keys.is_empty() {
        return Ok(());
    }

    confirm::list(&format!("Host keys of {host}"), offered.iter().map(|key| describe(key)));
    if !given.is_empty() {
        bail!("no host key of {host} matches --git-host-key; the connection may be intercepted");
    }
    ensure!(
        std::io::stdin().is_terminal(),
        "the host key of {host} is not confirmed; compare these fingerprints with the ones that \
         the server's operator publishes, and pass one with --git-host-key"
    );
    confirm::accept_risk(
        "do these fingerprints match the ones that the server's operator publishes",
        false,
    )?;
    spec.host_keys = offered;
    Ok(())
}

/// Extracts each `TYPE BASE64` from a `.pub` file or from `known_hosts` lines.
fn parse(text: &str) -> anyhow::Result<Vec<String>> {
    let key = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        // The data starts with the length of the type's name as four bytes (RFC 4253, section 6.6).
        words.windows(2).find(|pair| pair[1].starts_with("AAAA")).map(|pair| pair.join(" "))
    };
    let keys = text.lines().filter(|line| !line.starts_with(['#', '@'])).filter_map(key);
    let keys = Vec::from_iter(keys);
    ensure!(
        !keys.is_empty(),
        "invalid --git-host-key: expected SHA256:FINGERPRINT or \"TYPE BASE64\""
    );
    Ok(keys)
}

/// Returns the fingerprint of a key as `ssh-keygen -l` prints it.
fn fingerprint(key: &str) -> Option<String> {
    let data = STANDARD.decode(key.split(' ').nth(1)?).ok()?;
    Some(format!("{FINGERPRINT_PREFIX}{}", STANDARD_NO_PAD.encode(Sha256::digest(data))))
}

pub(super) fn describe(key: &str) -> String {
    let kind = key.split(' ').next().unwrap_or_default();
    format!("{} ({kind})", fingerprint(key).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_public_keys_and_known_hosts_but_not_revoked_keys() {
        let text = "ssh-rsa AAAAB root@git\n# comment\n[git]:2222 ssh-ed25519 AAAAC\n\
                    @revoked git ssh-rsa AAAAD";
        assert_eq!(parse(text).unwrap(), ["ssh-rsa AAAAB", "ssh-ed25519 AAAAC"]);
        assert!(parse("").is_err() && parse("MD5:16:27").is_err());
    }
}
