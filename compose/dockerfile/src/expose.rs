//! Parses the port specifications of EXPOSE.

use shoal_proto::net::port::syntax::PortMapping;

/// Expands `8080`, `53/udp` or `8000-8010` into image config keys such as `8080/tcp`. Returns
/// `None` if `text` is invalid. A leading host address and port are ignored, as in BuildKit.
#[must_use]
pub fn exposed_ports(text: &str) -> Option<Vec<String>> {
    let mapping = PortMapping::parse(text).ok()?;
    mapping.check_lengths().ok()?;
    let PortMapping { published, targets, protocol, .. } = mapping;
    let is_valid = published.is_none_or(|ports| !ports.contains(&0));
    is_valid.then(|| targets.map(|port| format!("{port}/{protocol}")).collect())
}

#[cfg(test)]
mod tests {
    use super::exposed_ports;

    #[test]
    fn parses_container_ports_and_ignores_host_part() {
        for (text, ports) in [
            ("80", &["80/tcp"][..]),
            ("53/UDP", &["53/udp"]),
            ("7-9/sctp", &["7/sctp", "8/sctp", "9/sctp"]),
            ("0.0.0.0:1234-1235:3333-3334/tcp", &["3333/tcp", "3334/tcp"]),
            ("[2001:4860:0:2001::68]::333", &["333/tcp"]),
            ("[::1]:80:80", &["80/tcp"]),
            ("2001:4860:0:2001::68::333", &["333/tcp"]),
            ("::::80", &["80/tcp"]),
            ("8000-9000:80", &["80/tcp"]),
        ] {
            assert_eq!(exposed_ports(text).unwrap(), ports, "{text}");
        }
        for text in [
            "",
            "0",
            "65536",
            "9-8",
            "80/icmp",
            "localhost:1:1",
            "1-2:1-3",
            "0.0.0.0:1234-1235:/tcp",
        ] {
            assert_eq!(exposed_ports(text), None, "{text}");
        }
    }
}
