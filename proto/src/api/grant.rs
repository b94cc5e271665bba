//! The message for a missing grant, the grants of tokens from release 0.1, and the entries that
//! narrow a user's access.

use crate::v1::{Access, UserRole};

/// The start of a grant that imposes a placement constraint.
pub const CONSTRAINT_PREFIX: &str = "constraint=";

/// The grants of a deployer's token that was created before ports and host names needed any.
pub const LEGACY_GRANTS: [&str; 2] = ["domain=*", "port=1024-65535"];

/// The grant that lets a Git source mount the Docker socket. With `=viewer`, it allows only that role.
pub const DOCKER_SOCKET: &str = "docker-socket";

/// The start of a grant that lets a Git source use its credentials for a submodule's repository.
pub const SUBMODULE_PREFIX: &str = "submodule=";

/// Returns the placement constraints that `grants` impose.
#[must_use]
pub fn imposed_constraints(grants: &[String]) -> Vec<String> {
    let constraints = grants.iter().filter_map(|grant| grant.strip_prefix(CONSTRAINT_PREFIX));
    constraints.map(str::to_owned).collect()
}

impl Access {
    /// Returns whether this is a viewer who sees only certain stacks.
    #[must_use]
    pub fn is_limited_viewer(&self) -> bool {
        self.role() == UserRole::Viewer && !self.stacks.is_empty()
    }
}

/// Explains that `subject` needs `grant`, and names the command that adds it. `user` is the
/// caller's name, such as `token:ci`. The command has a placeholder if that names no token.
#[must_use]
pub fn missing_grant_message(subject: &str, grant: &str, user: &str) -> String {
    if let Some(stack) = user.strip_prefix(super::git_source::USER_PREFIX) {
        return format!(
            "permission denied: {subject} needs the grant {grant}; an admin can add it with \"ctl \
             stack source update {} --grant {}\"",
            shell_word(stack),
            shell_word(grant)
        );
    }
    let named = user.split_once(':').filter(|(kind, _)| matches!(*kind, "token" | "user"));
    let (kind, name) = named.unwrap_or(("token", "TOKEN"));
    let name = shell_word(name);
    format!(
        "permission denied: {subject} needs the grant {grant}; an admin can add it with \"ctl \
         {kind} update {name} --grant-add {}\"",
        shell_word(grant)
    )
}

/// Quotes `text` if necessary. A deployer chooses it, and an admin pastes it into a shell.
pub(super) fn shell_word(text: &str) -> String {
    match text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:/@=".contains(c)) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace(char::is_control, "?").replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_safe_to_paste() {
        for (grant, word) in [
            ("port=22", "port=22"),
            ("domain=*.x.org", "'domain=*.x.org'"),
            ("bind=/a'$(id)\n", r"'bind=/a'\''$(id)?'"),
        ] {
            let message = missing_grant_message("it", grant, "token:ci");
            let command = format!("\"ctl token update ci --grant-add {word}\"");
            assert!(message.ends_with(&command), "{message}");
        }
    }
}
