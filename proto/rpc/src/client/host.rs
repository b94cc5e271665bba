//! Addresses of agents.

use std::fmt;
use std::str::FromStr;

use http::uri::Authority;

use super::{ConnectError, SshTarget};

/// The agent's socket, unless it was started with `--run-dir`.
pub const DEFAULT_HOST: &str = "unix:///run/shoal/shoal.sock";

/// The address of one agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Host {
    /// `unix://PATH`: a socket on this machine.
    Unix(String),
    /// `ssh://[USER@]HOST[:PORT][/PATH]`: a socket on another machine. An empty path selects the
    /// default socket.
    Ssh(SshTarget, String),
    /// `https://HOST[:PORT]`: a manager's API port.
    Https(Authority),
}

impl Host {
    /// Parses a comma-separated list of URLs. The result is never empty.
    ///
    /// # Errors
    /// Fails if a URL is invalid.
    pub fn parse_list(urls: &str) -> Result<Vec<Self>, ConnectError> {
        // A socket's path may contain commas.
        if let Some(path) = urls.strip_prefix("unix://") {
            return Ok(vec![Self::Unix(path.to_owned())]);
        }
        urls.split(',').map(|url| url.trim().parse()).collect()
    }
}

impl FromStr for Host {
    type Err = ConnectError;

    fn from_str(url: &str) -> Result<Self, ConnectError> {
        let parse = || match url.trim_end_matches('/').split_once("://")? {
            ("unix", path) => Some(Self::Unix(path.to_owned())),
            ("ssh", rest) => {
                let (target, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                Some(Self::Ssh(format!("ssh://{target}").parse().ok()?, path.to_owned()))
            }
            ("https", rest) if !rest.contains('@') => {
                let address: Authority = rest.parse().ok()?;
                let has_valid_port = address.port_u16().is_some() || address.host() == rest;
                (has_valid_port && !address.host().is_empty()).then_some(Self::Https(address))
            }
            _ => None,
        };
        parse().ok_or_else(|| ConnectError::InvalidHost { host: url.to_owned() })
    }
}

impl fmt::Display for Host {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(formatter, "unix://{path}"),
            Self::Ssh(target, path) => write!(formatter, "{target}{path}"),
            Self::Https(address) => write!(formatter, "https://{address}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_lists_and_rejects_other_urls() {
        for urls in ["unix:///a,b", "ssh://a@h:22/run/s.sock,ssh://h", "https://[::1]:1,https://h"]
        {
            let hosts: Vec<_> =
                Host::parse_list(urls).unwrap().iter().map(Host::to_string).collect();
            assert_eq!(hosts.join(","), urls);
        }
        for urls in
            ["", "h:1", "http://h", "https://h,", "https://h:x", "https://h/a", "https://a@h"]
        {
            assert!(Host::parse_list(urls).is_err(), "{urls}");
        }
    }
}
