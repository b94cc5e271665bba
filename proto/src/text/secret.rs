//! Recognizes the variables that hold a secret.

/// Parts of a name that mark a secret wherever they occur.
const SECRET_WORDS: [&str; 8] =
    ["AUTH", "CREDENTIAL", "KEY", "PASS", "PRIVATE", "SALT", "SECRET", "TOKEN"];
/// Endings that mark a secret. They are too short to be searched for elsewhere.
const SECRET_ENDINGS: [&str; 3] = ["_DSN", "_PW", "_PWD"];

/// Returns whether the name of a variable marks a secret, as `DB_PASSWORD` does.
#[must_use]
pub fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    SECRET_WORDS.iter().any(|word| name.contains(word))
        || SECRET_ENDINGS.iter().any(|ending| name.ends_with(ending))
}

/// Returns whether a variable holds a secret: its name marks one, or its value is a URL with a
/// password.
#[must_use]
pub fn is_secret(name: &str, value: &str) -> bool {
    let user_info = value.split_once("://").and_then(|(_, rest)| rest.split_once('@'));
    is_secret_name(name) || user_info.is_some_and(|(user_info, _)| user_info.contains(':'))
}

#[cfg(test)]
mod tests {
    use super::is_secret;

    #[test]
    fn names_and_urls_with_passwords_mark_secrets() {
        for (name, value, expected) in [
            ("db_password", "a", true),
            ("APIKEY", "a", true),
            ("MYSQL_PWD", "a", true),
            ("DATABASE_URL", "postgres://app:hunter2@db/app", true),
            ("DATABASE_URL", "postgres://app@db:5432/app", false),
            ("PWD", "/srv", false),
            ("DEBUG", "1", false),
        ] {
            assert_eq!(is_secret(name, value), expected, "{name}={value}");
        }
    }
}
