//! Netlink client for the conntrack table. Messages are defined in
//! linux/netfilter/nfnetlink_conntrack.h.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::FileExt as _;

use netlink_packet_core::{DefaultNla, NLM_F_ACK, NLM_F_DUMP, Nla};
use netlink_packet_netfilter::NetfilterMessageInner;
use netlink_packet_netfilter::conntrack::ConntrackAttribute::{
    self, CtaMark, CtaStatus, CtaTupleOrig, CtaTupleReply,
};
use netlink_packet_netfilter::conntrack::{
    ConntrackMessage, ConntrackMessageType, IPTuple, ProtoTuple, Protocol, Status, Tuple,
};
use netlink_sys::Socket;

use crate::kernel::netlink::{
    Frame, delete_entry, dump_table, nested, netfilter_request, netfilter_socket, parse_netfilter,
};
use crate::model::firewall::Family;

// Attributes that netlink-packet-netfilter does not export.
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_TUPLE_ZONE: u16 = 3;
const CTA_FILTER: u16 = 25;
const CTA_FILTER_ORIG_FLAGS: u16 = 1;
const CTA_FILTER_REPLY_FLAGS: u16 = 2;
const CTA_FILTER_FLAG_IP_SRC: u32 = 1;

/// A conntrack entry: a connection or a flow of datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Flow {
    /// Address of the initiator.
    pub(crate) from: IpAddr,
    /// Destination address after DNAT, which is the source of replies.
    pub(crate) to: IpAddr,
    pub(crate) is_udp: bool,
    pub(crate) seen_reply: bool,
    /// Whether DNAT was applied, for a service VIP or a published port.
    pub(crate) is_dnat: bool,
    /// Destination port before and after DNAT.
    pub(crate) ports: Option<(u16, u16)>,
    /// Destination address before DNAT.
    pub(crate) original_dst: IpAddr,
    /// Source port before and after SNAT, if the flow is masqueraded.
    pub(crate) snat_ports: Option<(u16, u16)>,
    /// Whether another node forwarded the flow. Its source address is then not meaningful on this
    /// node.
    pub(crate) is_foreign: bool,
    /// Conntrack mark. Identifies the node that replies are routed through, unless other software
    /// set it. Usually 0.
    pub(crate) mark: u32,
}

/// The tuple that identifies a flow to the kernel. DNAT flows use the reply tuple: before the entry
/// is deleted, the client may reuse its port for a new flow to another backend, which must not be
/// deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FlowKey(ConntrackAttribute);

/// A kernel-side dump filter, about 100 times cheaper than a full dump. IPv4 only, because many
/// kernels invert the match for IPv6 addresses (`ctnetlink_filter_match_tuple`).
#[derive(Debug, Clone, Copy)]
pub(crate) enum FlowFilter {
    From(Ipv4Addr),
    To(Ipv4Addr),
}

pub(crate) struct Conntrack(Socket);

impl Conntrack {
    /// Opens a blocking netlink socket for conntrack.
    ///
    /// # Errors
    ///
    /// Returns an error if netfilter's netlink interface is unavailable.
    pub(crate) fn open() -> io::Result<Self> {
        let socket = netfilter_socket()?;
        socket.set_non_blocking(false)?;
        Ok(Self(socket))
    }

    /// Calls `visit` with each matching flow of the address family and its key for
    /// [`Self::delete`].
    ///
    /// # Errors
    ///
    /// Returns an error if the netlink dump fails.
    pub(crate) fn for_each(
        &self,
        family: Family,
        which: Option<FlowFilter>,
        mut visit: impl FnMut(Flow, FlowKey),
    ) -> io::Result<()> {
        let message = which.map_or(ConntrackMessage::Get(Vec::new()), filter);
        let request = netfilter_request(family.number(), 0, NLM_F_DUMP, message);
        dump_table(&self.0, &request, |entry| {
            if let Some((flow, key)) = flow(entry) {
                visit(flow, key);
            }
        })
    }

    /// Deletes a conntrack entry, so that the flow's next packet starts a new flow.
    ///
    /// # Errors
    ///
    /// Returns an error if the kernel rejects the request.
    pub(crate) fn delete(&self, family: Family, key: &FlowKey) -> io::Result<()> {
        let message = ConntrackMessage::Delete(vec![key.0.clone()]);
        delete_entry(&self.0, &netfilter_request(family.number(), 0, NLM_F_ACK, message))
    }
}

/// Usage and capacity of the conntrack table, in entries.
pub(crate) struct TableUsage {
    pub(crate) used: usize,
    pub(crate) size: usize,
}

impl TableUsage {
    /// Reads the current usage. Returns `None` if conntrack is not loaded.
    pub(crate) fn read() -> Option<Self> {
        UsageReader::default().read()
    }
}

/// Reads the [`TableUsage`] repeatedly, from files that stay open.
#[derive(Default)]
pub(crate) struct UsageReader(Option<(File, File)>);

impl UsageReader {
    /// Reads the current usage. Returns `None` if conntrack is not loaded.
    pub(crate) fn read(&mut self) -> Option<TableUsage> {
        let open = |name| File::open(format!("/proc/sys/net/netfilter/nf_conntrack_{name}")).ok();
        // After an error the files are opened again, because the module may have been reloaded.
        let (count, max) = self.0.take().or_else(|| open("count").zip(open("max")))?;
        let usage = TableUsage { used: read_number(&count)?, size: read_number(&max)? };
        self.0 = Some((count, max));
        Some(usage)
    }
}

fn read_number(file: &File) -> Option<usize> {
    let mut text = [0; 32];
    let length = file.read_at(&mut text, 0).ok()?;
    str::from_utf8(&text[..length]).ok()?.trim().parse().ok()
}

/// Builds a filtered dump request from untyped attributes. `ConntrackAttribute::Other` would drop
/// the `NLA_F_NESTED` flag, which the kernel requires on `CTA_FILTER`.
fn filter(which: FlowFilter) -> ConntrackMessage {
    let (source, tuple, direction) = match which {
        FlowFilter::From(from) => (from, CTA_TUPLE_ORIG, CTA_FILTER_ORIG_FLAGS),
        FlowFilter::To(to) => (to, CTA_TUPLE_REPLY, CTA_FILTER_REPLY_FLAGS),
    };
    let address = Tuple::Ip(vec![IPTuple::SourceAddress(source.into())]);
    let flags = DefaultNla::new(direction, CTA_FILTER_FLAG_IP_SRC.to_ne_bytes().to_vec());
    ConntrackMessage::Other {
        message_type: ConntrackMessageType::Get.into(),
        attributes: vec![nested(tuple, &[address]), nested(CTA_FILTER, &[flags])],
    }
}

/// Addresses and ports of one direction of a flow.
#[derive(Default)]
struct TupleFields {
    source: Option<IpAddr>,
    destination: Option<IpAddr>,
    source_port: Option<u16>,
    destination_port: Option<u16>,
    is_udp: bool,
    has_zone: bool,
}

impl TupleFields {
    fn new(tuple: &[Tuple]) -> Self {
        let mut fields = Self::default();
        for attribute in tuple {
            match attribute {
                Tuple::Ip(addresses) => addresses.iter().for_each(|address| match *address {
                    IPTuple::SourceAddress(address) => fields.source = Some(address),
                    IPTuple::DestinationAddress(address) => fields.destination = Some(address),
                    _ => {}
                }),
                Tuple::Proto(values) => values.iter().for_each(|value| match *value {
                    ProtoTuple::Protocol(Protocol::Udp) => fields.is_udp = true,
                    ProtoTuple::SourcePort(port) => fields.source_port = Some(port),
                    ProtoTuple::DestinationPort(port) => fields.destination_port = Some(port),
                    _ => {}
                }),
                other => fields.has_zone |= other.kind() == CTA_TUPLE_ZONE,
            }
        }
        fields
    }
}

/// Parses a conntrack entry from a dump.
fn flow(entry: &Frame<'_>) -> Option<(Flow, FlowKey)> {
    let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) =
        parse_netfilter(entry)?
    else {
        return None;
    };

    let (mut original_tuple, mut reply_tuple) = (Vec::new(), Vec::new());
    let mut status = Status::empty();
    let mut mark = 0;
    for attribute in attributes {
        match attribute {
            CtaTupleOrig(tuple) => original_tuple = tuple,
            CtaTupleReply(tuple) => reply_tuple = tuple,
            CtaStatus(value) => status = value,
            CtaMark(value) => mark = value,
            _ => {}
        }
    }

    let (original, reply) = (TupleFields::new(&original_tuple), TupleFields::new(&reply_tuple));
    let source_ports = original.source_port.zip(reply.destination_port);
    let flow = Flow {
        from: original.source?,
        to: reply.source?,
        is_udp: reply.is_udp,
        seen_reply: status.contains(Status::SeenReply),
        is_dnat: status.contains(Status::DstNat),
        ports: original.destination_port.zip(reply.source_port),
        original_dst: original.destination?,
        snat_ports: source_ports.filter(|_| status.contains(Status::SrcNat)),
        is_foreign: original.has_zone,
        mark,
    };

    let key = if flow.is_dnat { CtaTupleReply(reply_tuple) } else { CtaTupleOrig(original_tuple) };
    Some((flow, FlowKey(key)))
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::process::Command;

    use netlink_packet_core::NLMSG_DONE;
    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::kernel::netlink::{request, visit_entries};

    const CLIENT: [u8; 4] = [9, 9, 9, 9];

    fn tuple(source: [u8; 4]) -> Vec<Tuple> {
        let addresses =
            vec![IPTuple::SourceAddress(source.into()), IPTuple::DestinationAddress([0; 4].into())];
        vec![Tuple::Ip(addresses), Tuple::Proto(vec![ProtoTuple::Protocol(Protocol::Udp)])]
    }

    #[test]
    fn parses_dump_and_tolerates_malformed_input() {
        let entry = ConntrackMessage::New(vec![
            CtaTupleOrig(tuple(CLIENT)),
            CtaTupleReply(tuple([10, 0, 0, 5])),
            CtaStatus(Status::DstNat | Status::SeenReply),
        ]);
        let part = netfilter_request(Family::V4.number(), 0, 0, entry);
        let end = request(NLMSG_DONE, 0, &[0; 4]);
        let mut found = Vec::new();
        let mut visit = |entry: &Frame<'_>| found.extend(flow(entry));
        assert!(!visit_entries(&part, &mut visit).unwrap());
        assert!(visit_entries(&[&part[..], &end].concat(), &mut visit).unwrap());
        for broken in [&part[..30], &[1, 2, 3], &[0; 40]] {
            assert!(!visit_entries(broken, &mut visit).unwrap());
        }
        let flow = Flow {
            from: CLIENT.into(),
            to: [10, 0, 0, 5].into(),
            is_udp: true,
            seen_reply: true,
            is_dnat: true,
            ports: None,
            original_dst: [0; 4].into(),
            snat_ports: None,
            is_foreign: false,
            mark: 0,
        };
        let name = FlowKey(CtaTupleReply(tuple([10, 0, 0, 5])));
        assert_eq!(found, [(flow, name.clone()), (flow, name)]);
    }

    /// Runs in a network namespace private to the test thread.
    #[test]
    fn kernel_filters_flows_by_destination() {
        if shoal_prereq::lacks_root() {
            return;
        }
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let rules = "ip link set lo up; nft 'table ip t { chain c { \
                     type filter hook output priority 0; ct state new accept; }; }'";
        assert!(Command::new("sh").args(["-c", rules]).status().unwrap().success());
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        for (last, port) in [(2, 1000), (3, 1000), (3, 1001), (4, 1000)] {
            // The port is closed, so the send may fail.
            let _ = socket.send_to(&[], (Ipv4Addr::new(127, 0, 0, last), port));
        }
        let conntrack = Conntrack::open().unwrap();
        let to = |address: Option<Ipv4Addr>| {
            let mut found = Vec::new();
            let visit = |flow: Flow, name: FlowKey| found.push((flow.to, name));
            conntrack.for_each(Family::V4, address.map(FlowFilter::To), visit).unwrap();
            found.retain(|(to, _)| to.is_loopback());
            found
        };
        let three = Ipv4Addr::from([127, 0, 0, 3]);
        let found = to(Some(three));
        assert!(found.len() == 2 && found.iter().all(|(to, _)| *to == three), "{found:?}");
        assert!(to(None).len() >= 4);
        found.iter().for_each(|(_, name)| conntrack.delete(Family::V4, name).unwrap());
        assert!(to(Some(three)).is_empty());

        // The client reuses its port for a flow to another backend just before the first flow is
        // deleted.
        let dnat_to = |last: u8| {
            let rules = format!(
                "table ip n; delete table ip n; table ip n {{ chain c {{ type nat hook output priority 0; \
                 dnat to 127.0.0.{last}; }}; }}"
            );
            assert!(Command::new("nft").arg(rules).status().unwrap().success());
            let _ = socket.send_to(&[], (Ipv4Addr::new(127, 0, 0, 9), 1000));
            to(Some(Ipv4Addr::new(127, 0, 0, last)))
        };
        let (_, first) = dnat_to(5).remove(0);
        conntrack.delete(Family::V4, &first).unwrap();
        let next = dnat_to(6);
        conntrack.delete(Family::V4, &first).unwrap();
        assert!(next.len() == 1 && to(Some(Ipv4Addr::new(127, 0, 0, 6))) == next, "{next:?}");
    }
}
