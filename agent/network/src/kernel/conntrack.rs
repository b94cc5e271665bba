//! The kernel's table of connections. The messages are those of linux/netfilter/nfnetlink_conntrack.h.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use netlink_sys::Socket;

use crate::firewall::nft::{
    ACKNOWLEDGE, NESTED, REQUEST, attribute_into, attributes, connect, message,
};
use crate::kernel::netlink_dump::{self, DUMP};
use crate::model::firewall::Family;

const CONNTRACK: u16 = 1;
const GET: u16 = CONNTRACK << 8 | 1;
const DELETE: u16 = CONNTRACK << 8 | 2;
/// Bytes of netfilter's own header.
const HEADER: usize = 4;

const TUPLE_ORIGINAL: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const MARK: u16 = 8;
const FILTER: u16 = 25;
const TUPLE_IP: u16 = 1;
const TUPLE_PROTOCOL: u16 = 2;
const TUPLE_ZONE: u16 = 3;
const IPV4_SOURCE: u16 = 1;
const IPV4_DESTINATION: u16 = 2;
const IPV6_SOURCE: u16 = 3;
const IPV6_DESTINATION: u16 = 4;
const PROTOCOL_NUMBER: u16 = 1;
const SOURCE_PORT: u16 = 2;
const DESTINATION_PORT: u16 = 3;
/// Of a filter: which parts of either tuple it is about, and that this is its sender.
const ORIGINAL_FLAGS: u16 = 1;
const REPLY_FLAGS: u16 = 2;
const BY_SOURCE: u32 = 1;
const UDP: u8 = 17;
/// `IPS_SEEN_REPLY`: somebody has answered.
const ANSWERED: u32 = 1 << 1;
/// `IPS_SRC_NAT`: its sender is seen as another.
const MASQUERADED: u32 = 1 << 4;
/// `IPS_DST_NAT`: it was led there by a service's address or a published port.
const LED_THERE: u32 = 1 << 5;

/// A connection, or a flow of datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Flow {
    /// Who has begun it.
    pub(crate) from: IpAddr,
    /// Where it was led to: from there the answers come.
    pub(crate) to: IpAddr,
    pub(crate) is_udp: bool,
    pub(crate) is_answered: bool,
    /// By a service's address or a published port.
    pub(crate) is_led: bool,
    /// The port that its sender has asked for, and the one that answers.
    pub(crate) ports: Option<(u16, u16)>,
    /// The address that he has asked for.
    pub(crate) asked: IpAddr,
    /// Its sender's port and the node's, where it has left under the node's address.
    pub(crate) left_by: Option<(u16, u16)>,
    /// It has come by another node, from an address that means something else here, or nothing.
    pub(crate) is_foreign: bool,
    /// That of the node by which its replies go back, or somebody else's; mostly 0.
    pub(crate) mark: u32,
}

/// What the kernel knows a flow by. For one that was led somewhere that is its way back: its client may begin the next from
/// the same port before this one is forgotten, and that is led elsewhere.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Name<'a> {
    direction: u16,
    tuple: &'a [u8],
}

impl Name<'_> {
    /// For [`Conntrack::forget`].
    pub(crate) fn keep(self) -> Vec<u8> {
        let mut attribute = Vec::new();
        attribute_into(&mut attribute, self.direction | NESTED, self.tuple);
        attribute
    }
}

/// Flows that the kernel picks out itself, which costs a hundredth of reading them all. Not by IPv6 addresses:
/// of those many kernels give all flows but the ones that are asked for (`ctnetlink_filter_match_tuple`).
#[derive(Debug, Clone, Copy)]
pub(crate) enum Which {
    From(Ipv4Addr),
    LedTo(Ipv4Addr),
}

pub(crate) struct Conntrack(Socket);

impl Conntrack {
    /// # Errors
    /// There is no such table.
    pub(crate) fn open() -> io::Result<Self> {
        let socket = connect()?;
        socket.set_non_blocking(false)?;
        Ok(Self(socket))
    }

    /// Shows each flow of the family, or some of them, with what names it for [`Self::forget`].
    ///
    /// # Errors
    /// The kernel does not tell.
    pub(crate) fn each(
        &self,
        family: Family,
        which: Option<Which>,
        mut look: impl FnMut(Flow, Name<'_>),
    ) -> io::Result<()> {
        let mut query = Vec::new();
        let filter = which.map(filter).unwrap_or_default();
        message(&mut query, GET, REQUEST | DUMP, family.number(), 0, &filter);
        netlink_dump::each(&self.0, &query, |entry| {
            if let Some((flow, name)) = flow(entry) {
                look(flow, name);
            }
        })
    }

    /// Its next packet is as the first of one.
    ///
    /// # Errors
    /// The kernel refuses.
    pub(crate) fn forget(&self, family: Family, name: &[u8]) -> io::Result<()> {
        let mut order = Vec::new();
        message(&mut order, DELETE, REQUEST | ACKNOWLEDGE, family.number(), 0, name);
        netlink_dump::remove(&self.0, &order)
    }
}

fn nest(into: &mut Vec<u8>, kind: u16, parts: &[(u16, &[u8])]) {
    let mut body = Vec::new();
    parts.iter().for_each(|(kind, value)| attribute_into(&mut body, *kind, value));
    attribute_into(into, kind | NESTED, &body);
}

fn filter(which: Which) -> Vec<u8> {
    let (sender, tuple, flags) = match which {
        Which::From(from) => (from, TUPLE_ORIGINAL, ORIGINAL_FLAGS),
        Which::LedTo(to) => (to, TUPLE_REPLY, REPLY_FLAGS),
    };
    let (mut address, mut filter) = (Vec::new(), Vec::new());
    nest(&mut address, TUPLE_IP, &[(IPV4_SOURCE, &sender.octets())]);
    attribute_into(&mut filter, tuple | NESTED, &address);
    nest(&mut filter, FILTER, &[(flags, &BY_SOURCE.to_ne_bytes())]);
    filter
}

fn find(body: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(body).find(|(found, _)| *found == kind).map(|(_, value)| value)
}

/// Who sends in that direction.
fn source(tuple: &[u8]) -> Option<IpAddr> {
    address(tuple, IPV4_SOURCE, IPV6_SOURCE)
}

fn address(tuple: &[u8], four: u16, six: u16) -> Option<IpAddr> {
    let addresses = find(tuple, TUPLE_IP)?;
    match (find(addresses, four), find(addresses, six)) {
        (Some(four), _) => Some(<[u8; 4]>::try_from(four).ok()?.into()),
        (None, six) => Some(<[u8; 16]>::try_from(six?).ok()?.into()),
    }
}

fn flow(entry: &[u8]) -> Option<(Flow, Name<'_>)> {
    let body = entry.get(HEADER..)?;
    let status = u32::from_be_bytes(find(body, STATUS)?.try_into().ok()?);
    let (original, reply) = (find(body, TUPLE_ORIGINAL)?, find(body, TUPLE_REPLY)?);
    let protocol = find(find(reply, TUPLE_PROTOCOL)?, PROTOCOL_NUMBER)?;
    let port = |tuple, which| {
        Some(u16::from_be_bytes(find(find(tuple, TUPLE_PROTOCOL)?, which)?.try_into().ok()?))
    };
    let senders = port(original, SOURCE_PORT).zip(port(reply, DESTINATION_PORT));
    let flow = Flow {
        from: source(original)?,
        to: source(reply)?,
        is_udp: protocol == [UDP],
        is_answered: status & ANSWERED != 0,
        is_led: status & LED_THERE != 0,
        ports: port(original, DESTINATION_PORT).zip(port(reply, SOURCE_PORT)),
        asked: address(original, IPV4_DESTINATION, IPV6_DESTINATION)?,
        left_by: senders.filter(|_| status & MASQUERADED != 0),
        is_foreign: find(original, TUPLE_ZONE).is_some(),
        mark: find(body, MARK).and_then(|mark| mark.try_into().ok()).map_or(0, u32::from_be_bytes),
    };
    let (direction, tuple) =
        if flow.is_led { (TUPLE_REPLY, reply) } else { (TUPLE_ORIGINAL, original) };
    Some((flow, Name { direction, tuple }))
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::kernel::netlink_dump::{DONE, take_part};

    const CLIENT: [u8; 4] = [9, 9, 9, 9];

    fn tuple(source: [u8; 4]) -> Vec<u8> {
        let mut all = Vec::new();
        nest(&mut all, TUPLE_IP, &[(IPV4_SOURCE, &source), (IPV4_DESTINATION, &[0; 4])]);
        nest(&mut all, TUPLE_PROTOCOL, &[(PROTOCOL_NUMBER, &[UDP])]);
        all
    }

    #[test]
    fn a_list_is_read_to_its_end_and_may_be_broken() {
        let status = (LED_THERE | ANSWERED).to_be_bytes();
        let mut body = Vec::new();
        attribute_into(&mut body, TUPLE_ORIGINAL | NESTED, &tuple(CLIENT));
        attribute_into(&mut body, TUPLE_REPLY | NESTED, &tuple([10, 0, 0, 5]));
        attribute_into(&mut body, STATUS, &status);
        let (mut part, mut end) = (Vec::new(), Vec::new());
        message(&mut part, CONNTRACK << 8, 0, Family::V4.number(), 0, &body);
        message(&mut end, DONE, 0, 0, 0, &[]);
        let mut found = Vec::new();
        let mut look =
            |entry: &[u8]| found.extend(flow(entry).map(|(flow, name)| (flow, name.keep())));
        assert!(!take_part(&part, &mut look).unwrap());
        assert!(take_part(&[&part[..], &end].concat(), &mut look).unwrap());
        for broken in [&part[..30], &[1, 2, 3], &[0; 40]] {
            assert!(!take_part(broken, &mut look).unwrap());
        }
        let flow = Flow {
            from: CLIENT.into(),
            to: [10, 0, 0, 5].into(),
            is_udp: true,
            is_answered: true,
            is_led: true,
            ports: None,
            asked: [0; 4].into(),
            left_by: None,
            is_foreign: false,
            mark: 0,
        };
        let name = Name { direction: TUPLE_REPLY, tuple: &tuple([10, 0, 0, 5]) }.keep();
        assert_eq!(found, [(flow, name.clone()), (flow, name)]);
    }

    /// In a network of this test's thread alone.
    #[test]
    fn the_kernel_picks_out_what_leads_to_one_address() {
        let is_root = rustix::process::geteuid().is_root();
        if !is_root {
            assert!(std::env::var_os("SHOAL_REQUIRE_PRIVILEGED").is_none(), "it lacks root");
            return;
        }
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let rules = "ip link set lo up; nft 'table ip t { chain c { \
                     type filter hook output priority 0; ct state new accept; }; }'";
        assert!(Command::new("sh").args(["-c", rules]).status().unwrap().success());
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        for (last, port) in [(2, 1000), (3, 1000), (3, 1001), (4, 1000)] {
            // Nobody listens, and says so.
            let _ = socket.send_to(&[], (Ipv4Addr::new(127, 0, 0, last), port));
        }
        let conntrack = Conntrack::open().unwrap();
        let to = |address: Option<Ipv4Addr>| {
            let mut found = Vec::new();
            let look = |flow: Flow, name: Name<'_>| found.push((flow.to, name.keep()));
            conntrack.each(Family::V4, address.map(Which::LedTo), look).unwrap();
            found.retain(|(to, _)| to.is_loopback());
            found
        };
        let three = Ipv4Addr::from([127, 0, 0, 3]);
        let found = to(Some(three));
        assert!(found.len() == 2 && found.iter().all(|(to, _)| *to == three), "{found:?}");
        assert!(to(None).len() >= 4);
        found.iter().for_each(|(_, name)| conntrack.forget(Family::V4, name).unwrap());
        assert!(to(Some(three)).is_empty());

        // A client's next flow from the same port is led elsewhere, while the first is about to be forgotten.
        let lead = |last: u8| {
            let rules = format!(
                "table ip n; delete table ip n; table ip n {{ chain c {{ type nat hook output priority 0; \
                 dnat to 127.0.0.{last}; }}; }}"
            );
            assert!(Command::new("nft").arg(rules).status().unwrap().success());
            let _ = socket.send_to(&[], (Ipv4Addr::new(127, 0, 0, 9), 1000));
            to(Some(Ipv4Addr::new(127, 0, 0, last)))
        };
        let (_, first) = lead(5).remove(0);
        conntrack.forget(Family::V4, &first).unwrap();
        let next = lead(6);
        conntrack.forget(Family::V4, &first).unwrap();
        assert!(next.len() == 1 && to(Some(Ipv4Addr::new(127, 0, 0, 6))) == next, "{next:?}");
    }
}
