//! The target of an HTTP health check, such as `8000/up`.

use tonic::codegen::http::uri::PathAndQuery;

use crate::v1::HealthCheck;

/// Maximum length of a target in bytes.
const MAX_TARGET_LEN: usize = 2048;

/// Error returned when an HTTP health check is invalid. It omits the target, whose query may
/// contain a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HttpCheckError {
    /// The target does not start with a port.
    #[error("expected a port from 1 to 65535 and a path, such as \"8000/up\", without a host")]
    Port,
    /// The rest of the target is not a path with an optional query (RFC 9112, section 3.2.1).
    #[error("invalid path; percent-encode spaces, \"#\" and other special characters")]
    Path,
    /// The target is too long.
    #[error("longer than {MAX_TARGET_LEN} bytes")]
    TooLong,
    /// The health check also has a command.
    #[error("cannot be combined with \"test\"; remove one of them")]
    WithCommand,
}

/// The port and path that an HTTP health check requests. It has no host, so that a check cannot
/// reach anything but its own container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpTarget {
    /// The TCP port in the container.
    pub port: u16,
    /// The path and the query.
    pub path: PathAndQuery,
}

impl HttpTarget {
    /// Parses `PORT[/PATH]`. The path defaults to `/`.
    ///
    /// # Errors
    ///
    /// Returns an error if the port or the path is invalid.
    pub fn parse(text: &str) -> Result<Self, HttpCheckError> {
        if text.len() > MAX_TARGET_LEN {
            return Err(HttpCheckError::TooLong);
        }
        let (port, path) = text.find('/').map_or((text, "/"), |slash| text.split_at(slash));
        let port = port.parse::<u16>().ok().filter(|port| *port != 0);
        let port = port.ok_or(HttpCheckError::Port)?;

        // The parser below would silently drop a fragment.
        if !path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
            return Err(HttpCheckError::Path);
        }
        Ok(Self { port, path: path.parse().map_err(|_| HttpCheckError::Path)? })
    }

    /// Returns the target of `check`, or `None` if it is not an HTTP check.
    ///
    /// # Errors
    ///
    /// Returns an error if the target is invalid, or if the check also has a command.
    pub fn of(check: Option<&HealthCheck>) -> Result<Option<Self>, HttpCheckError> {
        match check.filter(|check| !check.http.is_empty()) {
            None => Ok(None),
            Some(check) if !check.test.is_empty() => Err(HttpCheckError::WithCommand),
            Some(check) => Self::parse(&check.http).map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_a_port_and_a_path() {
        use HttpCheckError::{Path, Port};
        for (text, expected) in [
            ("8000/up", Ok("8000 /up")),
            ("80", Ok("80 /")),
            ("80/up?full=1&next=/a", Ok("80 /up?full=1&next=/a")),
            ("/up", Err(Port)),
            ("0/up", Err(Port)),
            ("65536/up", Err(Port)),
            ("169.254.169.254:80/", Err(Port)),
            ("http://localhost:80/up", Err(Port)),
            ("80/a b", Err(Path)),
            ("80/up#top", Err(Path)),
            ("80/\r\nHost:other", Err(Path)),
        ] {
            let found =
                HttpTarget::parse(text).map(|target| format!("{} {}", target.port, target.path));
            assert_eq!(found, expected.map(str::to_owned), "{text:?}");
        }
    }
}
