//! Runs commands on another host through the system's `ssh`, so that the user's keys, known hosts
//! and `ssh_config(5)` apply.

use std::fmt;
use std::process::Command;
use std::str::FromStr;

use http::uri::Authority;

/// Error returned for a malformed `ssh://` URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid SSH address {0:?}: expected ssh://[USER@]HOST[:PORT]")]
pub struct InvalidSshUrl(String);

/// The destination in `ssh://[USER@]HOST[:PORT]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshTarget {
    user: Option<String>,
    host: String,
    port: Option<u16>,
}

impl SshTarget {
    /// Returns the host name, alias or address, without brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    /// Returns the user, if the URL names one.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// Builds the `ssh` command that runs `words` on the host, without a terminal. `options` are
    /// passed to `ssh`. Each word is quoted for the remote shell.
    #[must_use]
    pub fn command(&self, options: &[&str], words: &[&str]) -> Command {
        let mut ssh = Command::new("ssh");
        // `ssh` uses the first value of an option, so the caller's take precedence.
        ssh.arg("-T").args(options).args(["-o", "ConnectTimeout=10"]);
        if let Some(user) = &self.user {
            ssh.arg("-l").arg(user);
        }
        if let Some(port) = self.port {
            ssh.arg("-p").arg(port.to_string());
        }
        ssh.arg("--").arg(self.host());
        for word in words {
            // Quoting fails only for a NUL byte, and a command that contains one cannot be spawned.
            ssh.arg(&*shlex::try_quote(word).unwrap_or((*word).into()));
        }
        ssh
    }
}

/// Returns whether neither a shell nor `ssh` gives any character of `text` a special meaning.
fn is_plain(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:/@".contains(c))
}

impl FromStr for SshTarget {
    type Err = InvalidSshUrl;

    fn from_str(url: &str) -> Result<Self, InvalidSshUrl> {
        let parse = || {
            let rest = url.strip_prefix("ssh://")?.trim_end_matches('/');
            let (user, address) =
                rest.rsplit_once('@').map_or((None, rest), |(user, rest)| (Some(user), rest));
            let host = address.parse::<Authority>().ok()?.host().to_owned();
            let port = match address.strip_prefix(host.as_str())? {
                "" => None,
                port => Some(port.strip_prefix(':')?.parse().ok()?),
            };
            let target = Self { user: user.map(str::to_owned), host, port };
            // `ssh` may pass both names to a shell, for example in `ProxyCommand`.
            let is_safe = |name: &str| is_plain(name) && !name.starts_with('-');
            let is_valid = user.is_none_or(|user| is_safe(user) && !user.contains(':'));
            (is_valid && is_safe(target.host())).then_some(target)
        };
        parse().ok_or_else(|| InvalidSshUrl(url.to_owned()))
    }
}

impl fmt::Display for SshTarget {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        let port = self.port.map(|port| format!(":{port}")).unwrap_or_default();
        write!(formatter, "ssh://{user}{}{port}", self.host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_a_quoted_command() {
        let url = "ssh://ann@[2001:db8::1]:2222";
        let target: SshTarget = url.parse().unwrap();
        assert_eq!(target.to_string(), url);
        let command = target.command(&[], &["echo", "it's"]);
        let words: Vec<_> = command.get_args().map(|word| word.to_str().unwrap()).collect();
        assert!(words.join(" ").ends_with(r#"-l ann -p 2222 -- 2001:db8::1 echo "it's""#));
    }

    #[test]
    fn rejects_options_passwords_and_shell_syntax() {
        for rest in ["", "-oProxyCommand=x", "-x@h", "a:secret@h", "h:99999", "$(x)", "@h", "h/x"] {
            assert!(format!("ssh://{rest}").parse::<SshTarget>().is_err(), "{rest}");
        }
    }
}
