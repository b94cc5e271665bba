//! State file of a container's interfaces, so that a restarted agent can remove them or add more.
//! Each line is `OUTER INNER NETWORK lan|routed ADDRESS…`.

use std::net::IpAddr;

/// A recorded container interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InterfaceRecord {
    /// Name on the host.
    pub(crate) outer: String,
    /// Name in the container.
    pub(crate) inner: String,
    /// ID of the attached network.
    pub(crate) network: String,
    /// Whether `inner` is a macvlan or ipvlan interface. `outer` then belongs to its DNS veth.
    pub(crate) is_lan: bool,
    /// The addresses that the host routes to `outer`.
    pub(crate) addresses: Vec<IpAddr>,
}

pub(crate) fn parse(text: &str) -> Vec<InterfaceRecord> {
    let line = |line: &str| {
        let mut words = line.split(' ').map(str::to_owned);
        let mut next = || words.next().unwrap_or_default();
        let (outer, inner, network, is_lan) = (next(), next(), next(), next() == "lan");
        let addresses = words.filter_map(|word| word.parse().ok()).collect();
        InterfaceRecord { outer, inner, network, is_lan, addresses }
    };
    text.lines().map(line).collect()
}

pub(crate) fn serialize(interfaces: &[InterfaceRecord]) -> String {
    let line = |record: &InterfaceRecord| {
        let addresses: String =
            record.addresses.iter().map(|address| format!(" {address}")).collect();
        let kind = if record.is_lan { "lan" } else { "routed" };
        format!("{} {} {} {kind}{addresses}\n", record.outer, record.inner, record.network)
    };
    interfaces.iter().map(line).collect()
}

/// Returns the first of `eth0`, `eth1`, … that is neither in use nor explicitly requested.
pub(crate) fn free_name<'a>(
    taken: impl Iterator<Item = &'a InterfaceRecord> + Clone,
    requested: &[&str],
) -> String {
    let is_free = |name: &String| {
        taken.clone().all(|record| record.inner != *name) && !requested.contains(&name.as_str())
    };
    let mut names = (0..=u16::MAX).map(|number| format!("eth{number}"));
    // The range is never exhausted in practice.
    names.find(is_free).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_finds_free_name() {
        let record = |outer: &str, inner: &str| InterfaceRecord {
            outer: outer.to_owned(),
            inner: inner.to_owned(),
            network: "n".to_owned(),
            is_lan: outer == "b",
            addresses: ["10.0.0.2", "fd00::2"].map(|text| text.parse().unwrap()).into(),
        };
        let all = [record("a", "eth0"), record("b", "eth2")];
        assert_eq!(parse(&serialize(&all)), all);
        assert_eq!(free_name(all.iter(), &[]), "eth1");
        assert_eq!(free_name(all[1..].iter(), &["eth0"]), "eth1");
        assert!(parse("").is_empty());
    }
}
