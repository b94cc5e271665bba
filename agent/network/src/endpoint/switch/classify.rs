//! Decides whether the host routes a container's frame or the switch delivers it.
//!
//! The host routes a frame whose next hop is the gateway, and a frame sent directly between two
//! addresses of the subnet. Switched frames bypass the firewall. Unless the sender or the receiver is
//! a router, they are therefore limited to broadcast, multicast and link-local destinations.

use ipnet::IpNet;

use super::{DESTINATION_MAC_SUFFIX, ROUTERS_ONLY, has_next_hop, is_within, mark, neighbor};
use crate::endpoint::frame::{
    ARP, ARP_OPERATION, ARP_REQUEST, ARP_SENDER, ARP_TARGET, ETHER_TYPE, FRAGMENT_OFFSET_MASK,
    ICMP, ICMPV6, IPV4, IPV4_DESTINATION, IPV4_FRAGMENT, IPV4_PAYLOAD, IPV4_PROTOCOL, IPV4_SOURCE,
    IPV6, IPV6_DESTINATION, IPV6_HOP_LIMIT, IPV6_NEXT_HEADER, IPV6_PAYLOAD, IPV6_SOURCE,
    NEIGHBOR_SOLICITATION, TCP, UDP,
};
use crate::endpoint::guard;
use crate::kernel::ebpf::Test::{Is, IsSaved, Masked};
use crate::kernel::ebpf::Value::{self, Byte, Digest, Half, Meta, Word};
use crate::kernel::ebpf::{Arg, Field, Helper, Program};
use crate::kernel::tc::{DROP, PASS};
use crate::model::switch_port::Port;

/// Packet type of a frame that is addressed to the receiving interface (packet(7)).
const PACKET_HOST: u32 = 0;
/// Redirects are dropped, because they would tell a client to bypass its gateway container.
const ICMP_REDIRECT: u32 = 5;
const ICMPV6_REDIRECT: u32 = 137;
/// Type of an echo request. The reply differs in the lowest bit.
const ICMPV6_ECHO: u32 = 128;
const FRAGMENT_HEADER: u32 = 44;
/// The address 255.255.255.255.
const LIMITED_BROADCAST: u32 = u32::MAX;
/// The alternative to [`ROUTERS_ONLY`]: any port of the network may receive the frame.
const ANY_PORT: u32 = 0;

/// Builds the ingress filter for the host end of a port's veth pair.
pub(super) fn program(anchor: u32, port: &Port) -> Vec<u64> {
    let mark = mark(&port.network);
    // Hands the frame to the switch. `restriction` is `ANY_PORT` or `ROUTERS_ONLY`.
    let switch = |p: &mut Program, restriction: u32| {
        if port.network.policy.disable_icc {
            return p.exit(DROP);
        }
        p.set(Field::Mark, mark | restriction);
        guard::vouch(p);
        p.redirect(Arg::Number(anchor));
    };

    Program::build(|p| {
        // This filter sees only the frames that the anti-spoofing filters have passed.
        if port.has_verified_source() {
            guard::mark_verified(p);
        }
        p.when(&[Is(Meta(Field::PacketType), PACKET_HOST)], |p| p.exit(PASS));
        for gateway in port.network.gateways() {
            match gateway {
                IpNet::V4(_) => {
                    p.when(&[Is(Half(ETHER_TYPE), IPV4)], |p| ipv4(p, port, gateway, switch))
                }
                IpNet::V6(_) => {
                    p.when(&[Is(Half(ETHER_TYPE), IPV6)], |p| ipv6(p, port, gateway, switch))
                }
            }
        }
        p.when(&[Is(Half(ETHER_TYPE), ARP)], |p| arp(p, port));
        p.exit(DROP);
    })
}

/// Passes ARP to the host. A router may request from an address outside the subnet, which would fail
/// the host's reverse path check, so such a request gets the port's address.
fn arp(p: &mut Program, port: &Port) {
    if port.is_router {
        p.when(&is_within(ARP_SENDER, port.network.subnet.into()), pass_to_host);
        // Probes and announcements must get no response (RFC 5227).
        p.save(Word(ARP_SENDER));
        p.when(&[Is(Word(ARP_SENDER), 0)], pass_to_host);
        p.when(&[IsSaved(Word(ARP_TARGET))], pass_to_host);
        p.when(&[Is(Half(ARP_OPERATION), ARP_REQUEST)], |p| {
            p.write(ARP_SENDER, &port.address.octets())
        });
    }
    pass_to_host(p);
}

/// Classifies an IPv4 frame: drops ICMP redirects, passes routed frames to the host, and switches
/// the rest, unless they have a loopback address.
fn ipv4(p: &mut Program, port: &Port, gateway: IpNet, switch: impl Fn(&mut Program, u32)) {
    // Only the first fragment has the ICMP header.
    let is_first_fragment = Masked(Half(IPV4_FRAGMENT), FRAGMENT_OFFSET_MASK, 0);
    let is_redirect =
        [Is(Byte(IPV4_PROTOCOL), ICMP), is_first_fragment, Is(Byte(IPV4_PAYLOAD), ICMP_REDIRECT)];
    p.when(&is_redirect, |p| p.exit(DROP));

    let destination = Word(IPV4_DESTINATION);
    pass_routed(p, gateway, [IPV4_SOURCE, IPV4_DESTINATION], destination);
    // Containers accept loopback addresses from the host, for the DNS server at 127.0.0.11.
    for address in [IPV4_SOURCE, IPV4_DESTINATION] {
        p.when(&[Is(Byte(address), 127)], |p| p.exit(DROP));
    }
    if port.is_router {
        return switch(p, ANY_PORT);
    }

    let is_multicast = Masked(Byte(IPV4_DESTINATION), 0xf0, 0xe0);
    let broadcast = port.network.subnet.broadcast().into();
    for is_group in [is_multicast, Is(destination, broadcast), Is(destination, LIMITED_BROADCAST)] {
        p.when(&[is_group], |p| switch(p, ANY_PORT));
    }
    switch(p, ROUTERS_ONLY);
}

/// Classifies an IPv6 frame: responds to neighbor solicitations, drops redirects, passes routed
/// frames to the host, and switches the rest. Only a router may send advertisements.
fn ipv6(p: &mut Program, port: &Port, gateway: IpNet, switch: impl Fn(&mut Program, u32)) {
    let protocol = Byte(IPV6_NEXT_HEADER);
    let first_byte = Byte(IPV6_PAYLOAD);
    p.when(&[Is(protocol, ICMPV6)], |p| {
        p.when(&[Is(first_byte, NEIGHBOR_SOLICITATION)], neighbor::advertise);
        p.when(&[Is(first_byte, ICMPV6_REDIRECT)], |p| p.exit(DROP));
    });

    pass_routed(p, gateway, [IPV6_SOURCE, IPV6_DESTINATION], Digest(IPV6_DESTINATION));
    if port.is_router {
        return switch(p, ANY_PORT);
    }

    // These packets cannot contain a router or neighbor advertisement. They may therefore go to
    // link-local and multicast addresses, and are exempt from the hop limit check below.
    let data_protocols: [&[_]; 4] = [
        &[Is(protocol, UDP)],
        &[Is(protocol, TCP)],
        &[Is(protocol, FRAGMENT_HEADER), Is(first_byte, UDP)],
        &[Is(protocol, ICMPV6), Masked(first_byte, !1, ICMPV6_ECHO)],
    ];
    for is_data in data_protocols {
        p.when(is_data, |p| {
            // fe00::/7 holds the link-local and multicast addresses.
            p.when(&[Masked(Byte(IPV6_DESTINATION), 0xfe, 0xfe)], |p| switch(p, ANY_PORT));
            switch(p, ROUTERS_ONLY);
        });
    }

    // Router and neighbor advertisements are valid only with this hop limit, whichever extension
    // headers precede them (RFC 4861, section 3.1).
    p.when(&[Is(Byte(IPV6_HOP_LIMIT), 255)], |p| p.exit(DROP));
    switch(p, ROUTERS_ONLY);
}

/// Passes the frames that the host routes. `addresses` are the offsets of the source and destination
/// addresses. `mac_suffix` is the end of the MAC address that the destination resolves to: its
/// IPv4 address, or a digest of its IPv6 address.
fn pass_routed(p: &mut Program, gateway: IpNet, addresses: [u32; 2], mac_suffix: Value) {
    p.when(&has_next_hop(gateway.addr()), pass_to_host);

    // A frame is direct if its next hop is its destination, and both addresses are in the subnet.
    p.save(mac_suffix);
    let mut is_direct = vec![IsSaved(Word(DESTINATION_MAC_SUFFIX))];
    is_direct.extend(addresses.into_iter().flat_map(|at| is_within(at, gateway)));
    p.when(&is_direct, pass_to_host);
}

fn pass_to_host(p: &mut Program) {
    p.call(Helper::ChangeType, &[Arg::Frame, Arg::Number(PACKET_HOST)]);
    p.exit(PASS);
}
