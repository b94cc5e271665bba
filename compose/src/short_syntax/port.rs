//! Parses the short port syntax, `[[IP:]PUBLISHED:]TARGET[/PROTOCOL]`, including ranges.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::normalize::Reader;
use crate::syntax_tree::{Node, Value};

/// An invalid part of a port mapping.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PortError {
    #[error("invalid IP address {0:?}")]
    Address(String),
    #[error("invalid protocol {0:?}: expected tcp, udp or sctp")]
    Protocol(String),
    #[error("{0:?} is not a port from 1 to 65535")]
    Number(String),
    #[error("invalid range {0}: the start is greater than the end")]
    ReversedRange(String),
    #[error("both ranges must have the same length")]
    RangeLengths,
}

/// Expands short-syntax ports to one long-syntax entry per target port.
pub(crate) fn ports(reader: &mut Reader<'_>, node: &mut Node) {
    let Value::List(items) = &mut node.value else { return };
    let mut ports = Vec::with_capacity(items.len());
    for item in std::mem::take(items) {
        let text = match &item.value {
            Value::Text(text) | Value::Number(text) => text,
            _ => {
                ports.push(item);
                continue;
            }
        };
        match PortMapping::parse(text) {
            // A range expands to many ports, so charge them against the size limit.
            Ok(read) => {
                if reader.log.charge(item.location, read.weight()).is_some() {
                    ports.extend(read.expand().map(|port| Node::map(item.location, port)));
                }
            }
            Err(rule) => reader.error(item.location, format!("{text:?}: {rule}")),
        }
    }
    node.value = Value::List(ports);
}

/// Returns a port's merge key, which prevents publishing the same port twice.
pub(crate) fn port_key(port: &Node) -> String {
    let text = |name, fallback| port.text_of(name).unwrap_or(fallback);
    let (host, published) = (text("host_ip", "0.0.0.0"), text("published", ""));
    format!("{host}:{published}:{}/{}", text("target", ""), text("protocol", "tcp"))
}

type Port = Vec<(String, Value)>;

/// A parsed short-syntax port mapping.
struct PortMapping {
    host_ip: String,
    /// Published ports, or `None` to use any free port.
    published: Option<RangeInclusive<u32>>,
    targets: RangeInclusive<u32>,
    protocol: &'static str,
}

impl PortMapping {
    fn parse(text: &str) -> Result<Self, PortError> {
        let (addresses, protocol) = match text.split_once('/') {
            Some((addresses, name)) => (addresses, protocol(name)?),
            None => (text, "tcp"),
        };
        let (rest, target) = match addresses.rsplit_once(':') {
            Some((rest, target)) => (Some(rest), target),
            None => (None, addresses),
        };
        let (host_ip, published) = match rest.map(|rest| rest.rsplit_once(':')) {
            None => ("", ""),
            Some(Some((ip, published))) => (ip, published),
            Some(None) => ("", rest.unwrap_or_default()),
        };
        let inner = host_ip.strip_prefix('[').and_then(|ip| ip.strip_suffix(']'));
        let host_ip = match inner.unwrap_or(host_ip) {
            "" => String::new(),
            ip => address(ip)?,
        };
        let targets = range(target, 1)?;
        let published = match published {
            "" => None,
            published => Some(range(published, 0)?),
        };
        let is_compatible = |published: &RangeInclusive<u32>| {
            length(published) == length(&targets) || length(&targets) == 1
        };
        match published.as_ref().is_none_or(is_compatible) {
            true => Ok(Self { host_ip, published, targets, protocol }),
            false => Err(PortError::RangeLengths),
        }
    }

    /// Returns the number of keys and values that the expanded ports occupy.
    fn weight(&self) -> usize {
        let given = [!self.host_ip.is_empty(), self.published.is_some()].map(usize::from);
        length(&self.targets) * (1 + 2 * (3 + given.iter().sum::<usize>()))
    }

    fn expand(&self) -> impl Iterator<Item = Port> {
        self.targets.clone().map(|target| {
            let published = self.published(target);
            let texts = [("host_ip", self.host_ip.as_str()), ("published", published.as_str())];
            let texts = texts.into_iter().filter(|(_, text)| !text.is_empty());
            let texts = texts.chain([("mode", "ingress"), ("protocol", self.protocol)]);
            let texts = texts.map(|(name, text)| (name.to_owned(), Value::Text(text.to_owned())));
            texts.chain([("target".to_owned(), Value::Number(target.to_string()))]).collect()
        })
    }

    fn published(&self, target: u32) -> String {
        match &self.published {
            None => String::new(),
            // One port is later chosen from the range.
            Some(several) if length(several) > length(&self.targets) => {
                format!("{}-{}", several.start(), several.end())
            }
            Some(alike) => (alike.start() + target - self.targets.start()).to_string(),
        }
    }
}

fn length(range: &RangeInclusive<u32>) -> usize {
    (range.end() - range.start()) as usize + 1
}

/// Parses an IP address and returns its canonical form, so that addresses can be compared as
/// strings.
pub(crate) fn address(text: &str) -> Result<String, PortError> {
    match text.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) => Err(PortError::Address(text.to_owned())),
    }
}

pub(crate) fn protocol(text: &str) -> Result<&'static str, PortError> {
    let known = ["tcp", "udp", "sctp"].into_iter().find(|known| known.eq_ignore_ascii_case(text));
    known.ok_or_else(|| PortError::Protocol(text.to_owned()))
}

/// Parses `PORT[-PORT]`, accepting ports from `min` to 65535.
pub(crate) fn range(text: &str, min: u32) -> Result<RangeInclusive<u32>, PortError> {
    let number = |text: &str| match text.parse::<u32>() {
        Ok(port) if (min..=65535).contains(&port) => Ok(port),
        _ => Err(PortError::Number(text.to_owned())),
    };
    let (first, last) = match text.split_once('-') {
        Some((first, last)) => (number(first)?, number(last)?),
        None => (number(text)?, number(text)?),
    };
    if first > last {
        return Err(PortError::ReversedRange(text.to_owned()));
    }
    Ok(first..=last)
}

#[cfg(test)]
mod tests {
    use super::{PortMapping, port_key};
    use crate::syntax_tree::{Node, SourceLocation};

    #[test]
    fn short_syntax_matches_docker_compose() {
        for (text, expected) in [
            ("80", vec!["0.0.0.0::80/tcp"]),
            ("8080:80", vec!["0.0.0.0:8080:80/tcp"]),
            ("127.0.0.1:53:53/UDP", vec!["127.0.0.1:53:53/udp"]),
            ("127.0.0.1::80", vec!["127.0.0.1::80/tcp"]),
            ("[::1]:81:80", vec!["::1:81:80/tcp"]),
            ("0:0::1:81:80", vec!["::1:81:80/tcp"]),
            ("90-91:80-81", vec!["0.0.0.0:90:80/tcp", "0.0.0.0:91:81/tcp"]),
            ("8000-8010:80", vec!["0.0.0.0:8000-8010:80/tcp"]),
        ] {
            let ports = PortMapping::parse(text).unwrap();
            let ports =
                ports.expand().map(|port| port_key(&Node::map(SourceLocation::default(), port)));
            let keys: Vec<String> = ports.collect();
            assert_eq!(keys, expected, "{text}");
        }
    }

    #[test]
    fn rejects_invalid_short_syntax() {
        for text in ["", "0", "70000", "a:b", "80/x", "1-2:3-5", "9-8", "nowhere:1:2", "[::1:1:2"] {
            assert!(PortMapping::parse(text).is_err(), "{text}");
        }
    }
}
