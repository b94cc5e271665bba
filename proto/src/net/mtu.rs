//! The MTU of a network, as people ask for it: among the options of Docker's drivers.

use crate::v1::NetworkSpec;

/// What every host takes (RFC 791, section 3.1).
const LEAST: u32 = 576;
/// What IPv6 needs (RFC 8200, section 5).
const LEAST_IPV6: u32 = 1280;
/// What the length field of a packet can say (RFC 791, section 3.1).
const MOST: u32 = 65_535;
/// The options that say it.
const OPTIONS: [&str; 2] = ["com.docker.network.driver.mtu", "mtu"];

/// An MTU that no network can have, or another option.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MtuError {
    /// Another option.
    #[error("the option {name:?} is unknown; there are {}", OPTIONS.join(" and "))]
    Unknown {
        /// Its name.
        name: String,
    },
    /// Docker's option for packets between hosts.
    #[error(
        "traffic between nodes can't be encrypted yet; leave it out, and join the nodes by a VPN such as WireGuard"
    )]
    Encrypted,
    /// No number.
    #[error("{text:?} is not a number of bytes")]
    Number {
        /// As given.
        text: String,
    },
    /// Too small or too large.
    #[error("{mtu} is not from {least} to {most}", least = LEAST, most = MOST)]
    Bounds {
        /// As given.
        mtu: u32,
    },
    /// Too small for IPv6.
    #[error("{mtu} is too small for IPv6, which needs {least}", least = LEAST_IPV6)]
    Ipv6 {
        /// As given.
        mtu: u32,
    },
}

/// The MTU that an option of a network's driver asks for.
///
/// # Errors
/// Another option, or no MTU that a network can have.
pub fn of_option(name: &str, value: &str, has_ipv6: bool) -> Result<u32, MtuError> {
    if name == "encrypted" {
        return Err(MtuError::Encrypted);
    }
    if !OPTIONS.contains(&name) {
        return Err(MtuError::Unknown { name: name.to_owned() });
    }
    let mtu = value.parse::<u32>().map_err(|_| MtuError::Number { text: value.to_owned() })?;
    within(mtu, has_ipv6)
}

/// Checks what a network asks for; 0 asks for nothing.
///
/// # Errors
/// It can't have that.
pub fn check(spec: &NetworkSpec) -> Result<(), MtuError> {
    match spec.mtu {
        0 => Ok(()),
        mtu => within(mtu, spec.enable_ipv6).map(drop),
    }
}

fn within(mtu: u32, has_ipv6: bool) -> Result<u32, MtuError> {
    match (LEAST..=MOST).contains(&mtu) {
        false => Err(MtuError::Bounds { mtu }),
        true if has_ipv6 && mtu < LEAST_IPV6 => Err(MtuError::Ipv6 { mtu }),
        true => Ok(mtu),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_is_an_mtu_that_a_network_can_have_or_refused_with_the_rule() {
        let said = |name, value| of_option(name, value, false).map_err(|error| error.to_string());
        assert_eq!(said("com.docker.network.driver.mtu", "1400"), Ok(1400));
        for (value, mtu) in [("576", 576), ("65535", 65_535)] {
            assert_eq!(said("mtu", value), Ok(mtu));
        }
        for (name, value, words) in [
            ("mtu", "575", "575 is not from 576 to 65535"),
            ("mtu", "0", "0 is not from 576 to 65535"),
            ("mtu", "65536", "65536 is not from 576 to 65535"),
            ("mtu", "1.5k", "\"1.5k\" is not a number of bytes"),
            (
                "vxlanid",
                "",
                "the option \"vxlanid\" is unknown; there are com.docker.network.driver.mtu and mtu",
            ),
            (
                "encrypted",
                "true",
                "traffic between nodes can't be encrypted yet; leave it out, and join the nodes by a VPN such as WireGuard",
            ),
        ] {
            assert_eq!(said(name, value), Err(words.to_owned()));
        }
    }

    #[test]
    fn ipv6_needs_more() {
        let asked = |mtu, enable_ipv6| {
            let spec = NetworkSpec { mtu, enable_ipv6, ..NetworkSpec::default() };
            check(&spec).map_err(|error| error.to_string())
        };
        let said = of_option("mtu", "600", true).unwrap_err().to_string();
        assert_eq!(said, "600 is too small for IPv6, which needs 1280");
        assert_eq!(asked(0, true), Ok(()));
        assert_eq!(asked(576, false), Ok(()));
        assert_eq!(asked(1280, true), Ok(()));
        assert_eq!(
            asked(1279, true),
            Err("1279 is too small for IPv6, which needs 1280".to_owned())
        );
    }
}
