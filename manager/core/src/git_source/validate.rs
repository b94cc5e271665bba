//! Validates the settings and the secrets of a source.

use std::time::Duration;

use prost::Message;
use shoal_proto::api::time::std_duration;
use shoal_proto::git_url::{GitScheme, GitUrl};
use shoal_proto::v1::{GitSecrets, GitSourceSpec, GitSyncChoices};

use super::SourceError;
use crate::rules::name::is_name;
use crate::store::text::{MAX_NAME_LEN, truncate};

const MAX_SPEC_BYTES: usize = 64 << 10;
pub(super) const MAX_SECRETS_BYTES: usize = 512 << 10;
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn require(
    is_valid: bool,
    field: &str,
    expected: &'static str,
) -> Result<(), SourceError> {
    if is_valid {
        return Ok(());
    }
    Err(SourceError::Invalid { field: truncate(field, MAX_NAME_LEN), expected })
}

/// Checks a name by the rules of Compose, which would otherwise deploy under another name.
pub(super) fn stack(name: &str) -> Result<(), SourceError> {
    require(
        is_name(name) && !name.contains(|c: char| c == '.' || c.is_ascii_uppercase()),
        &format!("stack name {name:?}"),
        "lowercase letters, digits, '_' and '-', starting with a letter or digit",
    )
}

/// Checks that `path` stays in the repository if it is resolved from `directory`.
fn path(kind: &str, directory: &str, path: &str) -> Result<(), SourceError> {
    let mut parts = directory.split('/').chain(path.split('/'));
    let depth = parts.try_fold(0_usize, |depth, part| match part {
        "" | "." => Some(depth),
        ".." => depth.checked_sub(1),
        _ => Some(depth + 1),
    });
    let is_valid = depth.is_some() && !path.starts_with('/') && !path.contains(char::is_control);
    require(is_valid, &format!("{kind} {path:?}"), "a relative path within the repository")
}

fn is_host_key(key: &str) -> bool {
    let is_word = |text: &str, extra: &str| {
        !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || extra.contains(c))
    };
    key.split_once(' ').is_some_and(|(kind, data)| is_word(kind, "-@.") && is_word(data, "+/="))
}

/// Returns whether Git accepts `name` as a reference. See git-check-ref-format(1).
pub(super) fn is_reference(name: &str) -> bool {
    name.len() <= MAX_NAME_LEN
        && !name.starts_with('-')
        && !name.contains("..")
        && !name.contains(|c: char| c.is_control() || " ~^:?*[\\".contains(c))
}

pub(super) fn spec(spec: &GitSourceSpec) -> Result<(), SourceError> {
    require(spec.encoded_len() <= MAX_SPEC_BYTES, "settings", "at most 64 KiB")?;
    let is_ssh = spec.url.parse::<GitUrl>()?.scheme == GitScheme::Ssh;

    let name = &spec.reference;
    require(is_reference(name), &format!("reference {name:?}"), "a branch, a tag or a commit ID")?;

    path("directory", "", &spec.directory)?;
    for file in spec.compose_files.iter().chain(&spec.env_files) {
        path("file", &spec.directory, file)?;
    }
    require(spec.profiles.iter().all(|profile| is_name(profile)), "profiles", "names of profiles")?;

    let is_user = !spec.username.contains(|c: char| c.is_control() || c == ':');
    require(is_user, "user name", "one line without \":\"")?;
    let ca = &spec.ca_pem;
    let is_ca = ca.contains("-----BEGIN CERTIFICATE-----") && !ca.contains("PRIVATE KEY");
    require(ca.is_empty() || is_ca, "CA", "certificates in PEM format, without a private key")?;
    let has_keys =
        spec.host_keys.iter().all(|key| is_host_key(key)) && !(is_ssh && spec.host_keys.is_empty());
    require(has_keys, "host key", "the SSH server's public key, such as \"ssh-ed25519 AAAA...\"")?;

    let interval = spec.poll_interval.as_ref().map(std_duration).unwrap_or_default();
    let is_interval = interval.is_zero() || interval >= MIN_POLL_INTERVAL;
    require(is_interval, "poll interval", "at least 1s, or 0 to turn polling off")?;
    let has_limit = spec.timeout.is_none_or(|limit| !std_duration(&limit).is_zero());
    require(has_limit, "timeout", "more than 0s, because later commits wait for a rollout")
}

pub(super) fn secrets(secrets: &GitSecrets, directory: &str) -> Result<(), SourceError> {
    let fits = secrets.encoded_len() <= MAX_SECRETS_BYTES;
    require(fits, "variables and secret files", "at most 512 KiB in total")?;
    require(!secrets.token.contains(char::is_control), "token", "one line of text")?;
    for name in secrets.variables.keys().chain(secrets.preview_variables.keys()) {
        let is_valid = is_name(&name.replace('_', "x"));
        require(is_valid, &format!("variable name {name:?}"), "letters, digits and '_'")?;
    }
    for file in secrets.files.keys() {
        let has_name = !matches!(file.rsplit('/').next(), Some("" | "." | ".."));
        require(has_name, &format!("secret file {file:?}"), "the path of a file")?;
        path("secret file", directory, file)?;
    }
    Ok(())
}

pub(super) fn choices(choices: &GitSyncChoices) -> Result<(), SourceError> {
    require(choices.encoded_len() <= MAX_SPEC_BYTES, "file choices", "at most 64 KiB")
}
