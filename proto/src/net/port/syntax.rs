//! Parses Docker's port notation, `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`, and its parts. Each
//! port may be a range.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::v1::{PortProtocol, PortSpec};

/// An invalid part of a port mapping.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PortError {
    /// The host address is malformed.
    #[error("invalid IP address {0:?}")]
    Address(String),
    /// The protocol is unknown.
    #[error("invalid protocol {0:?}: expected tcp, udp or sctp")]
    Protocol(String),
    /// A port is malformed or out of range.
    #[error("{0:?} is not a port from 1 to 65535")]
    Number(String),
    /// A range ends before it starts.
    #[error("invalid range {0}: the start is greater than the end")]
    ReversedRange(String),
    /// The published ports cannot be paired with the targets.
    #[error("both ranges must have the same length")]
    RangeLengths,
}

/// A parsed port mapping.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortMapping {
    /// The host address in canonical form, or empty for all addresses.
    pub host_ip: String,
    /// The host ports, which may start at 0, or `None` if the mapping names none.
    pub published: Option<RangeInclusive<u32>>,
    /// The container ports.
    pub targets: RangeInclusive<u32>,
    /// The protocol, which defaults to TCP.
    pub protocol: PortProtocol,
}

impl PortMapping {
    /// Parses a mapping. [`Self::check_lengths`] completes the validation.
    ///
    /// # Errors
    ///
    /// Returns an error if the address, a port or the protocol is invalid.
    pub fn parse(text: &str) -> Result<Self, PortError> {
        let (rest, protocol) = split_protocol(text)?;
        let (rest, targets) = rest.rsplit_once(':').unwrap_or(("", rest));
        let (host_ip, published) = rest.rsplit_once(':').unwrap_or(("", rest));
        let inner = host_ip.strip_prefix('[').and_then(|ip| ip.strip_suffix(']'));
        Ok(Self {
            host_ip: match inner.unwrap_or(host_ip) {
                "" => String::new(),
                ip => address(ip)?,
            },
            targets: range(targets, 1)?,
            published: if published.is_empty() { None } else { Some(range(published, 0)?) },
            protocol,
        })
    }

    /// Checks that the host ports can be paired with the targets.
    ///
    /// # Errors
    ///
    /// Returns an error if there are several targets and a different number of host ports.
    pub fn check_lengths(&self) -> Result<(), PortError> {
        let Some(published) = &self.published else { return Ok(()) };
        let span = |ports: &RangeInclusive<u32>| ports.end() - ports.start();
        let has_single_target = span(&self.targets) == 0;
        let has_same_length = span(published) == span(&self.targets);
        if has_single_target || has_same_length { Ok(()) } else { Err(PortError::RangeLengths) }
    }

    /// Returns the host ports for `target`, which must be one of the targets. A single target gets
    /// the whole range.
    #[must_use]
    pub fn host_ports(&self, target: u32) -> Option<RangeInclusive<u32>> {
        let published = self.published.clone()?;
        let port = published.start() + target - self.targets.start();
        Some(if self.targets.start() == self.targets.end() { published } else { port..=port })
    }
}

impl PortSpec {
    /// Sets the host port, or the range of candidates if `ports` has several.
    pub fn set_host_ports(&mut self, ports: RangeInclusive<u32>) {
        match ports.into_inner() {
            (first, last) if first == last => self.published_port = first,
            range => (self.published_from, self.published_to) = range,
        }
    }
}

/// Parses an IP address and returns its canonical form, so that addresses can be compared as
/// strings.
///
/// # Errors
///
/// Returns an error if `text` is not an IP address.
pub fn address(text: &str) -> Result<String, PortError> {
    match text.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) => Err(PortError::Address(text.to_owned())),
    }
}

/// Parses the name of a protocol, ignoring case.
///
/// # Errors
///
/// Returns an error if the protocol is unknown.
pub fn protocol(text: &str) -> Result<PortProtocol, PortError> {
    match text.to_ascii_lowercase().as_str() {
        "tcp" => Ok(PortProtocol::Tcp),
        "udp" => Ok(PortProtocol::Udp),
        "sctp" => Ok(PortProtocol::Sctp),
        _ => Err(PortError::Protocol(text.to_owned())),
    }
}

/// Splits `PORTS[/PROTOCOL]`. The protocol defaults to TCP.
///
/// # Errors
///
/// Returns an error if the protocol is unknown.
pub fn split_protocol(text: &str) -> Result<(&str, PortProtocol), PortError> {
    let (ports, name) = text.split_once('/').unwrap_or((text, "tcp"));
    Ok((ports, protocol(name)?))
}

/// Removes an empty protocol, as in `80/`, which Docker's CLI and API accept.
#[must_use]
pub fn without_empty_protocol(text: &str) -> &str {
    match text.split_once('/') {
        Some((ports, "")) => ports,
        _ => text,
    }
}

/// Parses `PORT[-PORT]`, accepting ports from `min` to 65535.
///
/// # Errors
///
/// Returns an error if a port is invalid or the range is reversed.
pub fn range(text: &str, min: u32) -> Result<RangeInclusive<u32>, PortError> {
    let number = |text: &str| match text.parse::<u32>() {
        Ok(port) if (min..=65535).contains(&port) => Ok(port),
        _ => Err(PortError::Number(text.to_owned())),
    };
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first = number(first)?;
    let last = number(last)?;
    if first > last {
        return Err(PortError::ReversedRange(text.to_owned()));
    }
    Ok(first..=last)
}
