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

/// Maximum number of subjects in one message, which travels in a header. More are left out.
const MAX_SUBJECTS: usize = 10;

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
    missing_grants_message(&[(subject, grant.to_owned())], user)
}

/// Works like [`missing_grant_message`] for several pairs of a subject and its grant.
#[must_use]
pub fn missing_grants_message(needs: &[(&str, String)], user: &str) -> String {
    let clause = |subject: &str, needs: &[(&str, String)]| {
        let grants = Vec::from_iter(needs.iter().map(|(_, grant)| grant.as_str()));
        let noun = if grants.len() == 1 { "grant" } else { "grants" };
        format!("{subject} needs the {noun} {}", grants.join(", "))
    };
    let groups = needs.chunk_by(|left, right| left.0 == right.0);
    let mut clauses = Vec::from_iter(groups.map(|group| clause(group[0].0, group)));
    if clauses.len() > MAX_SUBJECTS {
        clauses = vec![clause("this", needs)];
    }

    let pronoun = if needs.len() == 1 { "it" } else { "them" };
    let command = grant_command(user, needs.iter().map(|(_, grant)| grant.as_str()));
    format!(
        "permission denied: {}; an admin can add {pronoun} with \"{command}\"",
        clauses.join("; ")
    )
}

/// Returns the command that gives `grants` to `user`, such as `token:ci`.
pub fn grant_command<'a>(user: &str, grants: impl Iterator<Item = &'a str>) -> String {
    let (command, flag) = match user.strip_prefix(super::git_source::USER_PREFIX) {
        Some(stack) => (format!("ctl stack source update {}", shell_word(stack)), "--grant"),
        None => {
            let named = user.split_once(':').filter(|(kind, _)| matches!(*kind, "token" | "user"));
            let (kind, name) = named.unwrap_or(("token", "TOKEN"));
            (format!("ctl {kind} update {}", shell_word(name)), "--grant-add")
        }
    };
    grants.fold(command, |command, grant| format!("{command} {flag} {}", shell_word(grant)))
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
    fn one_command_adds_all_grants() {
        let needs = [("a", "host".to_owned()), ("a", "port=1".into()), ("b", "port=2".into())];
        assert_eq!(
            missing_grants_message(&needs, "user:ann"),
            "permission denied: a needs the grants host, port=1; b needs the grant port=2; an admin \
             can add them with \"ctl user update ann --grant-add host --grant-add port=1 \
             --grant-add port=2\""
        );
    }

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
