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

/// Returns whether `name` has the form `STACK_KEY`, the default for the objects of `stack`.
pub(crate) fn has_stack_prefix(name: &str, stack: &str) -> bool {
    name.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'))
}
