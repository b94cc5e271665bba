//! Parses the port specifications of EXPOSE.

use std::net::IpAddr;

/// Expands `8080`, `53/udp` or `8000-8010` into image config keys such as `8080/tcp`. Returns
/// `None` if `text` is invalid. A leading host address and port are ignored, as in BuildKit.
#[must_use]
pub fn exposed_ports(text: &str) -> Option<Vec<String>> {
    let (host, own) = text.rsplit_once(':').unwrap_or(("", text));
    let (own, protocol) = own.split_once('/').unwrap_or((own, "tcp"));
    let protocol = protocol.to_ascii_lowercase();
    let (first, last) = range(own)?;
    let is_valid =
        matches!(&protocol[..], "tcp" | "udp" | "sctp") && is_valid_host_part(host, last - first);
    is_valid.then(|| (first..=last).map(|port| format!("{port}/{protocol}")).collect())
}

fn range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (first.parse().ok()?, last.parse().ok()?);
    (0 < first && first <= last).then_some((first, last))
}

/// Validates the host part: `ADDRESS:PORT`, `PORT` or empty. If the container side is a range, the
/// host range must have the same length.
fn is_valid_host_part(text: &str, extra_ports: u16) -> bool {
    let (address, port) = text.rsplit_once(':').unwrap_or(("", text));
    let address =
        address.strip_prefix('[').and_then(|own| own.strip_suffix(']')).unwrap_or(address);
    let is_valid = |(first, last): (u16, u16)| extra_ports == 0 || last - first == extra_ports;
    (address.is_empty() || address.parse::<IpAddr>().is_ok())
        && (port.is_empty() || range(port).is_some_and(is_valid))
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
