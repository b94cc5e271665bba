//! Addresses of log collectors, as in the options `syslog-address`, `gelf-address` and
//! `fluentd-address`.

use std::fmt;

use tonic::codegen::http::uri::Authority;

use super::LogConfigError;

/// The transport of an [`Address`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheme {
    /// UDP datagrams.
    Udp,
    /// Plain TCP.
    Tcp,
    /// TLS over TCP.
    Tls,
    /// A Unix socket of either type.
    Unix,
}

/// The socket on which a log collector listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// The transport.
    pub scheme: Scheme,
    /// A host name, an IP address without brackets, or the path of a Unix socket.
    pub host: String,
    /// The port, or 0 for a Unix socket.
    pub port: u16,
}

impl Address {
    /// Parses an address of `driver`. An empty `text` selects Docker's default, which GELF lacks.
    ///
    /// # Errors
    ///
    /// Returns an error that lists the forms that the driver accepts.
    pub fn parse(driver: &str, text: &str) -> Result<Self, LogConfigError> {
        let (default, default_port, expected) = match driver {
            "syslog" => (
                "unix:///dev/log",
                514,
                "udp://, tcp:// or tcp+tls://HOST[:PORT], or unix:// or unixgram://PATH",
            ),
            "fluentd" => ("127.0.0.1", 24224, "[tcp://|tls://]HOST[:PORT] or unix://PATH"),
            _ => ("", 12201, "udp://HOST[:PORT] or tcp://HOST[:PORT]"),
        };
        let invalid = || LogConfigError::invalid(text, expected);
        let text = if text.is_empty() { default } else { text };
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let scheme = match (driver, scheme) {
            (_, "tcp") | ("fluentd", "") => Scheme::Tcp,
            ("syslog" | "gelf", "udp") => Scheme::Udp,
            ("syslog", "tcp+tls") | ("fluentd", "tls") => Scheme::Tls,
            ("syslog", "unix" | "unixgram") | ("fluentd", "unix") if rest.starts_with('/') => {
                return Ok(Self { scheme: Scheme::Unix, host: rest.to_owned(), port: 0 });
            }
            _ => return Err(invalid()),
        };
        let rest = rest.trim_end_matches('/');
        let authority: Authority = rest.parse().map_err(|_| invalid())?;
        let port = match authority.port_u16() {
            Some(port @ 1..) if !rest.contains('@') => port,
            None if authority.host() == rest => default_port,
            _ => return Err(invalid()),
        };
        let host = match authority.host() {
            "" => "127.0.0.1",
            host => host.trim_matches(['[', ']']),
        };
        Ok(Self { scheme, host: host.to_owned(), port })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.scheme {
            Scheme::Unix => f.write_str(&self.host),
            _ if self.host.contains(':') => write!(f, "[{}]:{}", self.host, self.port),
            _ => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_forms_of_each_driver() {
        for (driver, text, expected) in [
            ("syslog", "", Some("/dev/log")),
            ("syslog", "tcp+tls://logs", Some("logs:514")),
            ("syslog", "udp://[::1]:5514", Some("[::1]:5514")),
            ("syslog", "logs:514", None),
            ("syslog", "tcp://logs:99999", None),
            ("fluentd", "logs", Some("logs:24224")),
            ("fluentd", "udp://logs", None),
            ("gelf", "", None),
            ("gelf", "unix:///run/gelf", None),
        ] {
            let parsed = Address::parse(driver, text).ok().map(|address| address.to_string());
            assert_eq!(parsed.as_deref(), expected, "{driver} {text}");
        }
    }
}
