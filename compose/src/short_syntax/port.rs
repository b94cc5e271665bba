//! Expands the short port syntax, `[[IP:]PUBLISHED:]TARGET[/PROTOCOL]`, including ranges.

use shoal_proto::net::port::format_range;
use shoal_proto::net::port::syntax::{PortError, PortMapping};

use crate::normalize::Reader;
use crate::syntax_tree::{Node, Value};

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
        match parse(text) {
            // A range expands to many ports, so charge them against the size limit.
            Ok(read) => {
                if reader.log.charge(item.location, weight(&read)).is_some() {
                    ports.extend(expand(&read).map(|port| Node::map(item.location, port)));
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

fn parse(text: &str) -> Result<PortMapping, PortError> {
    let mapping = PortMapping::parse(text)?;
    mapping.check_lengths()?;
    Ok(mapping)
}

/// Returns the number of keys and values that the expanded ports occupy.
fn weight(mapping: &PortMapping) -> usize {
    let given = [!mapping.host_ip.is_empty(), mapping.published.is_some()].map(usize::from);
    mapping.targets.clone().count() * (1 + 2 * (3 + given.iter().sum::<usize>()))
}

fn expand(mapping: &PortMapping) -> impl Iterator<Item = Port> {
    mapping.targets.clone().map(|target| {
        let texts = [
            ("host_ip", mapping.host_ip.clone()),
            ("published", mapping.host_ports(target).map(format_range).unwrap_or_default()),
            ("mode", "ingress".to_owned()),
            ("protocol", mapping.protocol.to_string()),
        ];
        let texts = texts.into_iter().filter(|(_, text)| !text.is_empty());
        let texts = texts.map(|(name, text)| (name.to_owned(), Value::Text(text)));
        texts.chain([("target".to_owned(), Value::Number(target.to_string()))]).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::{expand, parse, port_key};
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
            let ports = parse(text).unwrap();
            let ports =
                expand(&ports).map(|port| port_key(&Node::map(SourceLocation::default(), port)));
            let keys: Vec<String> = ports.collect();
            assert_eq!(keys, expected, "{text}");
        }
    }

    #[test]
    fn rejects_invalid_short_syntax() {
        for text in ["", "0", "70000", "a:b", "80/x", "1-2:3-5", "9-8", "nowhere:1:2", "[::1:1:2"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
