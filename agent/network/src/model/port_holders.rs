//! The holders of a node's ports. Each combination of protocol, address and port has one holder.

use std::fmt;

use shoal_proto::net::port::addresses_overlap;

use crate::model::desired::{PortMode, PublishedPort};
use crate::model::port_index::{PortIndex, Ports};
use crate::model::port_range::PortRange;

/// The party that holds or requests a port. Host processes are not listed, because only a failed
/// bind reveals them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortHolder {
    /// The agent, with the purpose of the port.
    Agent(String),
    /// A service. Its tasks hand ports over to each other.
    Service {
        /// Service ID.
        id: String,
        /// Full name.
        name: String,
    },
    /// A standalone container.
    Container {
        /// Container ID.
        id: String,
        /// Container name.
        name: String,
    },
}

impl PortHolder {
    pub(crate) fn is_container(&self) -> bool {
        matches!(self, Self::Container { .. })
    }

    /// Returns whether both are the same party. Names can change.
    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Service { id, .. }, Self::Service { id: other, .. })
            | (Self::Container { id, .. }, Self::Container { id: other, .. }) => id == other,
            _ => false,
        }
    }
}

impl fmt::Display for PortHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agent(purpose) => write!(f, "the agent ({purpose})"),
            Self::Service { name, .. } => write!(f, "service {name}"),
            Self::Container { name, .. } => write!(f, "container {name}"),
        }
    }
}

/// Ports and their holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Holding {
    pub(crate) holder: PortHolder,
    pub(crate) port: PublishedPort,
}

/// A set of holdings, indexed by port.
#[derive(Debug, Clone, Default)]
pub(crate) struct Holdings(PortIndex<Holding>);

/// Parts of a requested range that are unavailable, each with its holding. `None` means that the
/// requester already forwards the ports.
pub(crate) type Obstacles = Vec<(PortRange, Option<Holding>)>;

impl Holdings {
    pub(crate) fn insert(&mut self, holder: &PortHolder, port: &PublishedPort) {
        self.0.insert(port.index_key(), Holding { holder: holder.clone(), port: port.clone() });
    }

    /// Moves the holdings that have any of `ports` to `other`.
    pub(crate) fn move_to(&mut self, other: &mut Self, ports: Ports) {
        for held in self.0.take_overlapping(ports) {
            other.0.insert(held.port.index_key(), held);
        }
    }

    fn overlapping<'a>(&'a self, port: &'a PublishedPort) -> impl Iterator<Item = &'a Holding> {
        let all = self.0.overlapping(port.index_key());
        all.filter(move |held| addresses_overlap(held.port.host_ip, port.host_ip))
    }

    /// Returns the holdings that keep `port` from `holder`.
    ///
    /// An ingress port does not keep a port from a standalone container. The managers accept
    /// ingress ports without knowing of such containers, so a service could otherwise take the port
    /// while the container restarts. The agent refuses the port to a new container instead.
    pub(crate) fn rivals<'a>(
        &'a self,
        holder: &'a PortHolder,
        port: &'a PublishedPort,
    ) -> impl Iterator<Item = &'a Holding> {
        let is_container = holder.is_container();
        self.overlapping(port).filter(move |held| {
            let gives_way = is_container && held.port.mode == PortMode::Ingress;
            !held.holder.is(holder) && !gives_way
        })
    }

    /// Returns the parts of `port` that `holder` has on the same address.
    pub(crate) fn parts_of(&self, holder: &PortHolder, port: &PublishedPort) -> Vec<PortRange> {
        let own = self
            .overlapping(port)
            .filter(|held| held.holder.is(holder) && held.port.host_ip == port.host_ip);
        own.filter_map(|held| held.port.host_range().intersection(port.host_range())).collect()
    }

    /// Splits `port` into the parts that `holder` may open and the parts that it may not. `self`
    /// lists the ports that are already forwarded, and `claimed` the claimed and reserved ports.
    pub(crate) fn split(
        &self,
        claimed: &Self,
        holder: &PortHolder,
        port: &PublishedPort,
    ) -> (Vec<PortRange>, Obstacles) {
        // The kernel rejects rules that overlap on one address.
        let is_duplicate = |held: &&Holding| {
            let addresses = held.port.host_ip.zip(port.host_ip);
            held.holder.is(holder)
                && held.port.bind_ip() == port.bind_ip()
                && addresses.is_none_or(|(held_ip, wanted_ip)| held_ip == wanted_ip)
        };

        let duplicates = self.overlapping(port).filter(is_duplicate).map(|held| (held, false));
        let rivals = claimed.rivals(holder, port).chain(self.rivals(holder, port));
        let mut all: Vec<_> = rivals.map(|held| (held, true)).chain(duplicates).collect();
        // A holder on loopback is the weakest obstacle, so it must not hide another.
        all.sort_by_key(|(held, _)| held.port.is_on_loopback());

        let mut free = vec![port.host_range()];
        let mut obstacles = Obstacles::new();
        for (held, is_rival) in all {
            let hole = held.port.host_range();
            let lost = free.iter().filter_map(|part| part.intersection(hole));
            obstacles.extend(lost.map(|part| (part, is_rival.then(|| held.clone()))));
            free = free.into_iter().flat_map(|part| part.without([hole].into_iter())).collect();
        }
        (free, obstacles)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::desired::Protocol;
    use crate::model::port_range::PortSpan;

    const ADDRESSES: [&str; 7] = ["", "0.0.0.0", "::", "127.0.0.1", "::1", "192.0.2.1", "fd00::1"];
    const MODES: [PortMode; 2] = [PortMode::Host, PortMode::Ingress];

    fn service(id: &str) -> PortHolder {
        PortHolder::Service { id: id.to_owned(), name: id.to_owned() }
    }

    fn port(mode: PortMode, address: &str, published: u16, extra: u16) -> PublishedPort {
        PublishedPort {
            protocol: Protocol::Tcp,
            target: 80,
            published,
            span: PortSpan { extra, single_target: true },
            host_ip: address.parse().ok(),
            mode,
            proxy_protocol: false,
        }
    }

    fn holding(holder: &PortHolder, port: &PublishedPort) -> Holdings {
        let mut holdings = Holdings::default();
        holdings.insert(holder, port);
        holdings
    }

    /// Returns each combination of mode, address and single port or range around port 8000.
    fn variants() -> Vec<PublishedPort> {
        let at = |mode| ADDRESSES.map(|ip| [port(mode, ip, 8000, 0), port(mode, ip, 7000, 2000)]);
        MODES.into_iter().flat_map(at).flatten().collect()
    }

    #[test]
    fn holder_keeps_its_port_against_every_request() {
        let container = PortHolder::Container { id: "c".to_owned(), name: "c".to_owned() };
        let is_wildcard = |port: &PublishedPort| port.bind_ip().is_none();
        for holder in [PortHolder::Agent("API".to_owned()), service("other"), container] {
            for (held, wanted) in variants()
                .iter()
                .flat_map(|held| variants().into_iter().map(move |wanted| (held, wanted)))
            {
                let overlaps =
                    is_wildcard(held) || is_wildcard(&wanted) || held.host_ip == wanted.host_ip;
                let (some, none) = (holding(&holder, held), Holdings::default());
                for (forwarded, claimed) in [(&some, &none), (&none, &some), (&some, &some)] {
                    let (free, obstacles) = forwarded.split(claimed, &service("web"), &wanted);
                    let is_free = free.iter().any(|part| part.contains(8000));
                    assert_eq!(is_free, !overlaps, "{held:?}, {wanted:?}");
                    let named = obstacles.iter().map(|(_, by)| &by.as_ref().unwrap().holder);
                    assert!(named.eq(overlaps.then_some(&holder)), "{held:?}, {wanted:?}");
                }
                let udp = PublishedPort { protocol: Protocol::Udp, ..wanted };
                assert_eq!(some.rivals(&service("web"), &udp).count(), 0);
            }
        }
    }

    #[test]
    fn renamed_service_hands_its_port_over() {
        let renamed = PortHolder::Service { id: "web".to_owned(), name: "site".to_owned() };
        let claimed = holding(&service("web"), &port(PortMode::Host, "", 8000, 0));
        for wanted in variants() {
            let (free, _) = Holdings::default().split(&claimed, &renamed, &wanted);
            assert_eq!(free, [wanted.host_range()]);
        }
    }

    #[test]
    fn holder_forwards_a_port_once_per_address() {
        let web = service("web");
        for (first, second, is_duplicate) in
            [("", "::", true), ("", "", true), ("0.0.0.0", "::", false), ("", "192.0.2.1", false)]
        {
            let forwarded = holding(&web, &port(PortMode::Host, first, 8000, 0));
            let wanted = port(PortMode::Ingress, second, 7999, 2);
            let (_, obstacles) = forwarded.split(&Holdings::default(), &web, &wanted);
            assert_eq!(obstacles, Vec::from_iter(is_duplicate.then(|| (8000.into(), None))));
        }
    }

    #[test]
    fn container_regains_its_port_only_from_an_ingress_port() {
        let container = PortHolder::Container { id: "c".to_owned(), name: "c".to_owned() };
        let wanted = port(PortMode::Host, "", 8000, 0);
        let rivals = |mode| {
            holding(&service("web"), &port(mode, "", 8000, 0)).rivals(&container, &wanted).count()
        };
        assert_eq!(MODES.map(rivals), [1, 0]);
    }
}
