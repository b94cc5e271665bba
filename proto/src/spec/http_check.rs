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

/// Returns the path that a health check requests from its own container, without the query. For a
/// command, that is the path of its first URL on the loopback interface.
#[must_use]
pub fn checked_path(check: Option<&HealthCheck>) -> Option<String> {
    if let Ok(Some(target)) = HttpTarget::of(check) {
        return Some(target.path.path().to_owned());
    }
    let is_separator =
        |character: char| character.is_whitespace() || "\"'();|&>".contains(character);
    let mut words = check?.test.iter().flat_map(|argument| argument.split(is_separator));
    words.find_map(loopback_path).map(str::to_owned)
}

/// Returns the path of a URL on the loopback interface. As for curl, the scheme is optional.
fn loopback_path(url: &str) -> Option<&str> {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let (authority, target) = rest.split_at(rest.find('/')?);
    let is_loopback = ["localhost", "127.0.0.1", "0.0.0.0", "[::1]"].iter().any(|host| {
        authority.strip_prefix(host).is_some_and(|port| port.is_empty() || port.starts_with(':'))
    });
    target.split(['?', '#']).next().filter(|path| is_loopback && path.len() <= MAX_TARGET_LEN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_path_that_a_check_requests_from_its_container() {
        for (http, command, expected) in [
            ("8000/up?token=x", "", Some("/up")),
            ("", "curl -f http://localhost:8000/up || exit 1", Some("/up")),
            ("", "wget -O /dev/null 127.0.0.1/a/b?token=x", Some("/a/b")),
            ("", "python -c \"urlopen('http://localhost:$PORT/up/')\"", Some("/up/")),
            ("", "curl https://localhost.example.com/secret", None),
            ("", "pg_isready -h localhost", None),
        ] {
            let test = command.lines().map(str::to_owned).collect();
            let check = HealthCheck { http: http.to_owned(), test, ..HealthCheck::default() };
            assert_eq!(checked_path(Some(&check)).as_deref(), expected, "{http}{command}");
        }
    }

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
