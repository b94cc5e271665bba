//! What a container can be told of resolving names (resolv.conf(5)).

use std::net::IpAddr;

/// What is none of it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResolverError {
    /// Not a server.
    #[error("{text:?} is not an IP address")]
    Server {
        /// As given.
        text: String,
    },
    /// Neither a domain nor an option.
    #[error("{text:?} is not one word")]
    Word {
        /// As given.
        text: String,
    },
}

/// A server to ask.
///
/// # Errors
/// Not an address.
pub fn server(text: &str) -> Result<IpAddr, ResolverError> {
    text.parse().map_err(|_| ResolverError::Server { text: text.to_owned() })
}

/// A domain to search names in, or an option: one word of a line.
///
/// # Errors
/// It would be none, or several.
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
    fn a_server_is_an_address_and_a_word_stays_on_its_line() {
        assert_eq!(server("2001:db8::53"), Ok("2001:db8::53".parse().unwrap()));
        for wrong in ["", "dns.example", "192.0.2.53:53", "192.0.2.0/24"] {
            assert!(server(wrong).is_err(), "{wrong}");
        }
        for good in [".", "example.com", "ndots:2"] {
            assert_eq!(word(good).as_deref(), Ok(good));
        }
        for wrong in ["", "a b", "a\nnameserver 192.0.2.53"] {
            assert!(word(wrong).is_err(), "{wrong:?}");
        }
    }
}
