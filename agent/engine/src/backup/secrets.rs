//! Converts a repository's secrets to environment variables for restic.

use shoal_files::truncate_text::excerpt;
use shoal_proto::v1::BackupSecrets;
use shoal_proto::volume::s3_credentials::{self, assignment};

use super::BackupError;

/// The variables that a credentials secret may set. Other AWS variables make restic read files, run
/// programs or send requests to further addresses.
pub(super) const ALLOWED_VARIABLES: [&str; 7] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_DEFAULT_REGION",
    "AWS_REGION",
    "AWS_ACCESS_KEY",
    "AWS_SECRET_KEY",
];

/// Number of hexadecimal digits of a 256-bit key.
const KEY_DIGITS: usize = 64;

/// Returns whether `password` is a 256-bit key, as those derived from the recovery key are. Nobody
/// can guess such a key, however fast each attempt is.
pub(super) fn is_random_key(password: &[u8]) -> bool {
    password.len() == KEY_DIGITS && password.iter().all(u8::is_ascii_hexdigit)
}

/// Returns the password and the S3 credentials as variables. Like restic's `--password-file`,
/// ignores whitespace around the password.
pub(super) fn variables(secrets: &BackupSecrets) -> Result<Vec<(String, String)>, BackupError> {
    let password = str::from_utf8(&secrets.password).map_err(|_| BackupError::Password)?.trim();
    if password.is_empty() || password.contains('\0') {
        return Err(BackupError::Password);
    }
    let mut variables = vec![("RESTIC_PASSWORD".to_owned(), password.to_owned())];
    for (number, line) in (1..).zip(String::from_utf8_lossy(&secrets.credentials).lines()) {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) = assignment(line).ok_or(BackupError::Credentials(number))?;
        if !ALLOWED_VARIABLES.contains(&name) {
            // The error quotes the text only if it looks like a name, since it may be a secret.
            let is_name = name.contains('_')
                && name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'));
            return Err(match is_name {
                true => BackupError::Variable(excerpt(name)),
                false => BackupError::Credentials(number),
            });
        }
        // A region can become part of a host name.
        let is_word =
            value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if value.contains('\0') || (name.ends_with("REGION") && !is_word) {
            return Err(BackupError::Credentials(number));
        }
        variables.push((name.to_owned(), value.to_owned()));
    }

    // restic reads the bucket's region only from AWS_DEFAULT_REGION.
    if let Some(region) = s3_credentials::region(&secrets.credentials) {
        variables.retain(|(name, _)| !name.ends_with("REGION"));
        let names = ["AWS_DEFAULT_REGION", "AWS_REGION"];
        variables.extend(names.map(|name| (name.to_owned(), region.clone())));
    }
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use shoal_proto::volume::recovery_key::RecoveryKey;

    use super::*;

    fn parse(password: &str, credentials: &str) -> Result<Vec<String>, BackupError> {
        let secrets = BackupSecrets {
            password: password.into(),
            credentials: credentials.into(),
            earlier: Vec::new(),
        };
        Ok(variables(&secrets)?.iter().map(|(name, value)| format!("{name}={value}")).collect())
    }

    #[test]
    fn only_a_256_bit_key_needs_no_stretching() {
        let derived = RecoveryKey::from_random([7; 32]).password("_volumes/data");
        assert!(is_random_key(derived.as_bytes()));
        for phrase in ["", "cafe", &derived[1..], &"word".repeat(16)] {
            assert!(!is_random_key(phrase.as_bytes()), "{phrase}");
        }
    }

    #[test]
    fn accepts_only_a_password_and_the_listed_variables() {
        let parsed = parse("word\n", "# S3\n\nexport AWS_REGION=\"a-1\"\nAWS_SESSION_TOKEN=x=\n");
        let expected = [
            "RESTIC_PASSWORD=word",
            "AWS_SESSION_TOKEN=x=",
            "AWS_DEFAULT_REGION=a-1",
            "AWS_REGION=a-1",
        ];
        assert_eq!(parsed.unwrap(), expected);
        assert!(matches!(parse("\n", ""), Err(BackupError::Password)));
        for name in ["LD_PRELOAD", "AWS_SHARED_CREDENTIALS_FILE", "AWS_PROFILE"] {
            let parsed = parse("a", &format!("{name}=x"));
            assert!(matches!(parsed, Err(BackupError::Variable(found)) if found == name));
        }
        for line in ["c2VjcmV0==", "AWS_REGION=a.test/", "AWS_SECRET_KEY=a\0AWS_PROFILE=b"] {
            assert!(matches!(parse("a", line), Err(BackupError::Credentials(1))), "{line}");
        }
    }
}
