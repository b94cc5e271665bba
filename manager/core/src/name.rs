//! Validates names of stacks, services, networks, secrets and configs by Docker's rules.

/// Description of valid names for error messages.
pub(crate) const NAME_RULE: &str = "invalid name: expected up to 128 letters, digits, '_', '.' and '-', starting with a letter \
     or digit";

pub(crate) fn is_name(name: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    (1..=128).contains(&name.len())
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(inner)
}
