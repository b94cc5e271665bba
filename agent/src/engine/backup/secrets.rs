//! Converts a repository's secrets to environment variables for restic.

use shoal_proto::v1::BackupSecrets;

use super::BackupError;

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
        // Other variables, such as LD_PRELOAD, would control the process.
        let pair = line.strip_prefix("export ").unwrap_or(line).split_once('=');
        let pair = pair.filter(|(name, _)| name.starts_with("AWS_"));
        let (name, value) = pair.ok_or(BackupError::Credentials(number))?;
        variables.push((name.trim().to_owned(), value.trim().trim_matches(['"', '\'']).to_owned()));
    }
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(password: &str, credentials: &str) -> Result<Vec<String>, BackupError> {
        let secrets = BackupSecrets { password: password.into(), credentials: credentials.into() };
        Ok(variables(&secrets)?.iter().map(|(name, value)| format!("{name}={value}")).collect())
    }

    #[test]
    fn accepts_only_a_password_and_aws_variables() {
        let parsed = parse("word\n", "# S3\n\nexport AWS_A=\"1\"\nAWS_B=x=\n").unwrap();
        assert_eq!(parsed, ["RESTIC_PASSWORD=word", "AWS_A=1", "AWS_B=x="]);
        assert!(matches!(parse("\n", ""), Err(BackupError::Password)));
        assert!(matches!(parse("a", "AWS_A=1\nLD_PRELOAD=x"), Err(BackupError::Credentials(2))));
    }
}
