//! Validates a container's DNS settings (resolv.conf(5)).

use std::net::IpAddr;

/// An invalid DNS setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResolverError {
    /// The DNS server is not an IP address.
    #[error("{text:?} is not an IP address")]
    Server {
        /// The invalid input.
        text: String,
    },
    /// The search domain or option is not a single word.
    #[error("{text:?} must be a single word without whitespace")]
    Word {
        /// The invalid input.
        text: String,
    },
}

/// Parses a DNS server address.
///
/// # Errors
///
/// Returns an error if `text` is not an IP address.
pub fn server(text: &str) -> Result<IpAddr, ResolverError> {
    text.parse().map_err(|_| ResolverError::Server { text: text.to_owned() })
}

/// Validates a search domain or resolver option.
///
/// # Errors
///
/// Returns an error if `text` is empty or contains whitespace or control characters.
pub fn word(text: &str) -> Result<String, ResolverError> {
    match text {
        "" => Err(ResolverError::Word { text: text.to_owned() }),
        _ if text.contains(|c: char| c.is_whitespace() || c.is_control()) => {
            Err(ResolverError::Word { text: text.to_owned() })
        }
        _ => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_servers_and_rejects_line_injection() {
        assert_eq!(server("2001:db8::53"), Ok("2001:db8::53".parse().unwrap()));
        for wrong in ["", "dns.example", "192.0.2.53:53", "192.0.2.0/24"] {
            assert!(server(wrong).is_err(), "{wrong}");
        }
        for valid in [".", "example.com", "ndots:2"] {
            assert_eq!(word(valid).as_deref(), Ok(valid));
        }
        for wrong in ["", "a b", "a\nnameserver 192.0.2.53"] {
            assert!(word(wrong).is_err(), "{wrong:?}");
        }
    }
}
