//! Stops forwarding to and from containers while the firewall rules are missing
//! (docs/internals/firewall.md#forwarding-fails-closed).
//!
//! Any program can flush the firewall, and the agent may not be running to restore it. Every veth
//! and the overlay interface therefore have two filters that depend on the firewall's cooperation:
//!
//! - A received packet gets [`UNFILTERED_MARK`]. Unless the firewall clears the mark, a routing
//!   rule discards the packet, so that it cannot take the default route in plaintext.
//! - A forwarded packet is transmitted only if the firewall has given it [`FILTERED_PRIORITY`].
//!
//! Traffic to and from the host's own processes is not forwarded, and keeps working.

use std::os::fd::OwnedFd;

use rtnetlink::Handle;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute};
use shoal_proto::net::NODE_SUBNET;

use crate::endpoint::antispoof::LoadClassifier;
use crate::endpoint::frame::{
    ARP, ETHER_TYPE, FRAGMENT_OFFSET_MASK, ICMPV6, IPV4, IPV4_DESTINATION, IPV4_FRAGMENT,
    IPV4_PAYLOAD, IPV4_PROTOCOL, IPV4_SOURCE, IPV6, IPV6_NEXT_HEADER, PAYLOAD, TCP,
};
use crate::endpoint::switch::is_within;
use crate::error::NetworkError;
use crate::kernel::bpf::PLAIN_IPV4;
use crate::kernel::ebpf::Test::{AtMost, Is, IsNot, Masked};
use crate::kernel::ebpf::Value::{Byte, Half, Meta, SocketFamily};
use crate::kernel::ebpf::{Field, Program};
use crate::kernel::link;
use crate::kernel::tc::{self, DROP, Filter, NEXT};
use crate::model::conntrack_marks::{
    FILTERED_PRIORITY, UNFILTERED_MARK, UNFILTERED_MASK, VERIFIED_MARK,
};

/// Priority of the routing rule, just ahead of the overlay's rules.
const RULE_PRIORITY: u32 = 5198;
/// Offset of the TCP flags in a packet without IP options, and two of the flags.
const TCP_FLAGS: u32 = IPV4_PAYLOAD + 13;
const SYN: u32 = 0x02;
const ACK: u32 = 0x10;

/// Installer of the guard's filters. All interfaces share the programs.
pub(crate) struct Guard {
    from_container: OwnedFd,
    from_overlay: OwnedFd,
    transmit: OwnedFd,
}

impl Guard {
    pub(crate) fn new(load: LoadClassifier) -> Result<Self, NetworkError> {
        let load = |body: fn(&mut Program)| load(&Program::build(body)).map_err(NetworkError::Ebpf);
        Ok(Self {
            from_container: load(from_container)?,
            from_overlay: load(mark_unfiltered)?,
            transmit: load(transmit)?,
        })
    }

    /// Guards the host end of a veth pair. Its anti-spoofing filters must already be installed,
    /// because they can accept a frame, and the newest filter of a priority runs first.
    pub(crate) async fn add_to_veth(
        &self,
        netlink: &Handle,
        device: u32,
    ) -> Result<(), NetworkError> {
        self.add(netlink, device, &self.from_container).await.map_err(NetworkError::Filter)
    }

    /// Guards the VXLAN interface.
    pub(crate) async fn add_to_overlay(
        &self,
        netlink: &Handle,
        device: u32,
    ) -> Result<(), NetworkError> {
        tc::add_hooks(netlink, device).await.map_err(NetworkError::Filter)?;
        self.add(netlink, device, &self.from_overlay).await.map_err(NetworkError::Filter)
    }

    async fn add(
        &self,
        netlink: &Handle,
        device: u32,
        receive: &OwnedFd,
    ) -> Result<(), rtnetlink::Error> {
        Filter::ingress(device, 1).with_handle(2).set_ebpf(netlink, receive).await?;
        Filter::egress(device, 2).set_ebpf(netlink, &self.transmit).await
    }
}

/// Adds or deletes the routing rule that discards unfiltered packets, in both address families.
pub(crate) async fn set_rule(netlink: &Handle, is_wanted: bool) -> Result<(), NetworkError> {
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let rule = netlink.rule().add().fw_mark(UNFILTERED_MARK).priority(RULE_PRIORITY);
        let mut rule = rule.action(RuleAction::Blackhole).table_id(0);
        rule.message_mut().attributes.push(RuleAttribute::FwMask(UNFILTERED_MASK));
        rule.message_mut().header.family = family;
        let done = match is_wanted {
            true => rule.execute().await,
            false => netlink.rule().del(rule.message_mut().clone()).execute().await,
        };
        match done {
            Err(error) if link::exists_already(&error) || link::is_missing(&error) => {}
            other => other
                .map_err(NetworkError::netlink("update the routing rule for unfiltered packets"))?,
        }
    }
    Ok(())
}

/// Lets a frame that bypasses the host's IP stack pass the guard of the next interface.
pub(super) fn vouch(p: &mut Program) {
    p.set(Field::Priority, FILTERED_PRIORITY);
}

/// Exempts a packet from the firewall's reverse path check. It remains subject to the guard.
pub(super) fn mark_verified(p: &mut Program) {
    p.when(&[Is(Meta(Field::Mark), UNFILTERED_MARK)], |p| p.set(Field::Mark, VERIFIED_MARK));
}

/// Marks everything except ARP, which the firewall never sees. Stacked VLAN tags can hide IP.
fn mark_unfiltered(p: &mut Program) {
    p.when(&[IsNot(Half(ETHER_TYPE), ARP)], |p| p.set(Field::Mark, UNFILTERED_MARK));
    p.exit(NEXT);
}

/// Also keeps a container from using a node's overlay address and from connecting to it. Checks the
/// length before each load, because a failed load would skip the anti-spoofing filters.
fn from_container(p: &mut Program) {
    let is_node = |at| is_within(at, NODE_SUBNET.into());
    let is_first_fragment = Masked(Half(IPV4_FRAGMENT), FRAGMENT_OFFSET_MASK, 0);
    p.when(&[Is(Half(ETHER_TYPE), IPV4)], |p| {
        p.when(&[AtMost(Meta(Field::Length), IPV4_PAYLOAD - 1)], |p| p.exit(DROP));
        p.when(&is_node(IPV4_SOURCE), |p| p.exit(DROP));
        p.when(&[is_node(IPV4_DESTINATION), vec![Is(Byte(IPV4_PROTOCOL), TCP)]].concat(), |p| {
            p.when(&[IsNot(Byte(PAYLOAD), PLAIN_IPV4)], |p| p.exit(DROP));
            p.when(&[is_first_fragment], |p| {
                p.when(&[AtMost(Meta(Field::Length), TCP_FLAGS)], |p| p.exit(DROP));
                p.when(&[Masked(Byte(TCP_FLAGS), SYN | ACK, SYN)], |p| p.exit(DROP));
            });
        });
    });
    mark_unfiltered(p);
}

/// Drops forwarded packets that the firewall has not seen.
fn transmit(p: &mut Program) {
    p.when(&[Is(Meta(Field::Priority), FILTERED_PRIORITY)], |p| {
        // The encapsulating packet would inherit the priority.
        p.set(Field::Priority, 0);
        p.exit(NEXT);
    });
    p.when(&[IsNot(Meta(Field::IngressDevice), 0)], |p| p.exit(DROP));
    // A forwarded IPv6 packet loses its ingress interface if the kernel fragments it again. The
    // host's own packets have a socket, except for resets and ICMP errors.
    let protocol = Byte(IPV6_NEXT_HEADER);
    let is_ownerless = [Is(SocketFamily, 0), Is(Half(ETHER_TYPE), IPV6)];
    p.when(&is_ownerless, |p| {
        p.when(&[IsNot(protocol, TCP), IsNot(protocol, ICMPV6)], |p| p.exit(DROP));
    });
    p.exit(NEXT);
}
