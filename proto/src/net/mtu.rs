//! Parses and validates the MTU in Docker's network driver options.

use crate::v1::NetworkSpec;

/// Minimum MTU, which every IPv4 host must accept (RFC 791, section 3.1).
const MIN_MTU: u32 = 576;
/// Minimum MTU for IPv6 (RFC 8200, section 5).
const MIN_IPV6_MTU: u32 = 1280;
/// Maximum value of the IPv4 total length field (RFC 791, section 3.1).
const MAX_MTU: u32 = 65_535;
/// Driver options that set the MTU.
const OPTIONS: [&str; 2] = ["com.docker.network.driver.mtu", "mtu"];

/// An invalid MTU or an unsupported network driver option.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MtuError {
    /// The driver option is unknown.
    #[error("the option {name:?} is unknown; valid options: {}", OPTIONS.join(" and "))]
    Unknown {
        /// The option name.
        name: String,
    },
    /// The MTU is not a number.
    #[error("{text:?} is not a number of bytes")]
    Number {
        /// The invalid input.
        text: String,
    },
    /// The MTU is out of range.
    #[error("{mtu} must be between {min} and {max}", min = MIN_MTU, max = MAX_MTU)]
    Bounds {
        /// The requested MTU.
        mtu: u32,
    },
    /// The MTU is too small for IPv6.
    #[error("{mtu} is too small for IPv6, which needs {min}", min = MIN_IPV6_MTU)]
    Ipv6 {
        /// The requested MTU.
        mtu: u32,
    },
}

/// Parses the MTU from a network driver option.
///
/// # Errors
///
/// Returns an error if `name` is not an MTU option or `value` is not a valid MTU.
pub fn from_option(name: &str, value: &str, has_ipv6: bool) -> Result<u32, MtuError> {
    if !OPTIONS.contains(&name) {
        return Err(MtuError::Unknown { name: name.to_owned() });
    }
    let mtu = value.parse::<u32>().map_err(|_| MtuError::Number { text: value.to_owned() })?;
    check_bounds(mtu, has_ipv6)
}

/// Validates the MTU in a network spec. 0 selects the default.
///
/// # Errors
///
/// Returns an error if the MTU is out of range or too small for IPv6.
pub fn check(spec: &NetworkSpec) -> Result<(), MtuError> {
    match spec.mtu {
        0 => Ok(()),
        mtu => check_bounds(mtu, spec.enable_ipv6).map(drop),
    }
}

fn check_bounds(mtu: u32, has_ipv6: bool) -> Result<u32, MtuError> {
    match (MIN_MTU..=MAX_MTU).contains(&mtu) {
        false => Err(MtuError::Bounds { mtu }),
        true if has_ipv6 && mtu < MIN_IPV6_MTU => Err(MtuError::Ipv6 { mtu }),
        true => Ok(mtu),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_mtu_option() {
        let outcome =
            |name, value| from_option(name, value, false).map_err(|error| error.to_string());
        assert_eq!(outcome("com.docker.network.driver.mtu", "1400"), Ok(1400));
        for (value, mtu) in [("576", 576), ("65535", 65_535)] {
            assert_eq!(outcome("mtu", value), Ok(mtu));
        }
        for (name, value, expected) in [
            ("mtu", "575", "575 must be between 576 and 65535"),
            ("mtu", "0", "0 must be between 576 and 65535"),
            ("mtu", "65536", "65536 must be between 576 and 65535"),
            ("mtu", "1.5k", "\"1.5k\" is not a number of bytes"),
            (
                "vxlanid",
                "",
                "the option \"vxlanid\" is unknown; valid options: com.docker.network.driver.mtu \
                 and mtu",
            ),
        ] {
            assert_eq!(outcome(name, value), Err(expected.to_owned()));
        }
    }

    #[test]
    fn ipv6_requires_larger_mtu() {
        let validate = |mtu, enable_ipv6| {
            let spec = NetworkSpec { mtu, enable_ipv6, ..NetworkSpec::default() };
            check(&spec).map_err(|error| error.to_string())
        };
        let outcome = from_option("mtu", "600", true).unwrap_err().to_string();
        assert_eq!(outcome, "600 is too small for IPv6, which needs 1280");
        assert_eq!(validate(0, true), Ok(()));
        assert_eq!(validate(576, false), Ok(()));
        assert_eq!(validate(1280, true), Ok(()));
        assert_eq!(
            validate(1279, true),
            Err("1279 is too small for IPv6, which needs 1280".to_owned())
        );
    }
}
