//! Reads the S3 credentials of a backup repository, which are lines of the form `NAME=VALUE`.

/// Splits a line into its name and value. Ignores `export`, quotes and surrounding whitespace.
#[must_use]
pub fn assignment(line: &str) -> Option<(&str, &str)> {
    let line = line.trim();
    let (name, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=')?;
    Some((name.trim(), value.trim().trim_matches(['"', '\''])))
}

/// Returns the value of the first of `names` that is set and not empty.
#[must_use]
pub fn value(credentials: &[u8], names: &[&str]) -> Option<String> {
    let text = String::from_utf8_lossy(credentials);
    let value_of = |wanted: &&str| {
        let (_, value) = text.lines().filter_map(assignment).rfind(|(name, _)| name == wanted)?;
        (!value.is_empty()).then(|| value.to_owned())
    };
    names.iter().find_map(value_of)
}

/// Returns the ID of the access key, which is not secret.
#[must_use]
pub fn key_id(credentials: &[u8]) -> Option<String> {
    value(credentials, &["AWS_ACCESS_KEY_ID", "AWS_ACCESS_KEY"])
}

/// Returns the secret part of the access key.
#[must_use]
pub fn secret_key(credentials: &[u8]) -> Option<String> {
    value(credentials, &["AWS_SECRET_ACCESS_KEY", "AWS_SECRET_KEY"])
}

/// Returns the bucket's region.
#[must_use]
pub fn region(credentials: &[u8]) -> Option<String> {
    value(credentials, &["AWS_DEFAULT_REGION", "AWS_REGION"])
}

/// Returns whether there is any part of an access key, and not only a region.
#[must_use]
pub fn has_key(credentials: &[u8]) -> bool {
    key_id(credentials).or_else(|| secret_key(credentials)).is_some()
}
