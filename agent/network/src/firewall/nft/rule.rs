//! The few kinds of rules that change while a table is loaded, in nft syntax and as the kernel's
//! expressions. `nft --debug=netlink` shows how the former translates to the latter.

use std::net::IpAddr;

use super::element::{Class, Field};
use super::message::{ACCEPT, Attributes, GOTO, RETURN};
use crate::model::desired::Protocol;
use crate::model::firewall::Family;
use crate::model::port_range::PortRange;

/// Hash seed. Fixed, so that all nodes put a client in the same bucket.
const SEED: u32 = 0x5a10;

// Values from linux/netfilter/nf_tables.h and nf_nat.h.
const REG_VERDICT: u32 = 0;
const REG_1: u32 = 1;
const REG_2: u32 = 2;
const META_PRIORITY: u32 = 2;
const META_L4PROTO: u32 = 16;
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
const CMP_EQ: u32 = 0;
const CMP_LTE: u32 = 3;
const CMP_GTE: u32 = 5;
const NG_INCREMENTAL: u32 = 0;
const NAT_RANGE_PROTO_SPECIFIED: u32 = 2;

/// A rule's matches and statements.
pub(super) type Rule = Vec<Term>;

/// A way to choose among a number of consecutive classes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Selector {
    RoundRobin(u32),
    ClientHash(u32),
}

impl Selector {
    pub(super) fn choices(self) -> u32 {
        let (Self::RoundRobin(choices) | Self::ClientHash(choices)) = self;
        choices
    }
}

/// A match or a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Term {
    From(IpAddr),
    To(IpAddr),
    FromPorts(Protocol, PortRange),
    ToPorts(Protocol, PortRange),
    Protocol(Protocol),
    HasClass(Class),
    SetClass(Class),
    /// Sets one of the classes that start at the given one.
    Select(Selector, Class),
    Masquerade(PortRange),
    /// Masquerades a UDP flow without changing its port.
    MasqueradeAddress,
    Accept,
    Return,
    Goto(&'static str),
}

impl Term {
    /// Returns the term in nft syntax.
    pub(super) fn text(self, family: Family) -> String {
        let ip = if family == Family::V4 { "ip" } else { "ip6" };
        match self {
            Self::From(address) => format!("{ip} saddr {address}"),
            Self::To(address) => format!("{ip} daddr {address}"),
            Self::FromPorts(protocol, ports) => format!("{protocol} sport {ports}"),
            Self::ToPorts(protocol, ports) => format!("{protocol} dport {ports}"),
            Self::Protocol(protocol) => format!("meta l4proto {protocol}"),
            Self::HasClass(class) => format!("meta priority {class}"),
            Self::SetClass(class) => format!("meta priority set {class}"),
            Self::Select(Selector::RoundRobin(count), Class(first)) => {
                format!("meta priority set numgen inc mod {count} offset {first:#x}")
            }
            Self::Select(Selector::ClientHash(count), Class(first)) => format!(
                "meta priority set jhash {ip} saddr mod {count} seed {SEED:#x} offset {first:#x}"
            ),
            Self::Masquerade(ports) => format!("masquerade to :{ports}"),
            Self::MasqueradeAddress => "masquerade to :udp sport".to_owned(),
            Self::Accept => "accept".to_owned(),
            Self::Return => "return".to_owned(),
            Self::Goto(chain) => format!("goto {chain}"),
        }
    }

    /// Returns the kernel's expressions for the term.
    pub(super) fn expressions(self, family: Family) -> Vec<Attributes> {
        // The position of the source address in the IP header. The destination follows it.
        let (offset, length) = if family == Family::V4 { (12, 4) } else { (8, 16) };
        let source = || load(NETWORK_HEADER, offset, length);
        let in_ports = |protocol: Protocol, offset: u32, ports: PortRange| {
            let mut all = Self::Protocol(protocol).expressions(family);
            all.push(load(TRANSPORT_HEADER, offset, 2));
            if ports.is_single() {
                all.push(compare(CMP_EQ, Field::Port(ports.first)));
            } else {
                all.push(compare(CMP_GTE, Field::Port(ports.first)));
                all.push(compare(CMP_LTE, Field::Port(ports.last)));
            }
            all
        };

        match self {
            Self::From(address) => vec![source(), compare(CMP_EQ, Field::Address(address))],
            Self::To(address) => vec![
                load(NETWORK_HEADER, offset + length, length),
                compare(CMP_EQ, Field::Address(address)),
            ],
            Self::FromPorts(protocol, ports) => in_ports(protocol, 0, ports),
            Self::ToPorts(protocol, ports) => in_ports(protocol, 2, ports),
            Self::Protocol(protocol) => {
                vec![meta(META_L4PROTO), compare(CMP_EQ, Field::Protocol(protocol))]
            }
            Self::HasClass(class) => {
                vec![meta(META_PRIORITY), compare(CMP_EQ, Field::Class(class))]
            }
            Self::SetClass(class) => vec![immediate(REG_1, Field::Class(class)), set_priority()],
            Self::Select(Selector::RoundRobin(count), Class(first)) => {
                vec![numeric("numgen", &[REG_1, count, NG_INCREMENTAL, first]), set_priority()]
            }
            Self::Select(Selector::ClientHash(count), Class(first)) => {
                let hash = numeric("hash", &[REG_1, REG_1, length, count, SEED, first]);
                vec![source(), hash, set_priority()]
            }
            Self::Masquerade(ports) => vec![
                immediate(REG_1, Field::Port(ports.first)),
                immediate(REG_2, Field::Port(ports.last)),
                numeric("masq", &[NAT_RANGE_PROTO_SPECIFIED, REG_1, REG_2]),
            ],
            Self::MasqueradeAddress => vec![
                load(TRANSPORT_HEADER, 0, 2),
                numeric("masq", &[NAT_RANGE_PROTO_SPECIFIED, REG_1]),
            ],
            Self::Accept => vec![verdict(ACCEPT, None)],
            Self::Return => vec![verdict(RETURN, None)],
            Self::Goto(chain) => vec![verdict(GOTO, Some(format!("{chain}\0").as_bytes()))],
        }
    }
}

fn expression(name: &str, data: Attributes) -> Attributes {
    Attributes::new().name(1, name).nested(2, data)
}

/// Returns an expression whose attributes are all numbers, given in the order of the kernel's enum.
fn numeric(name: &str, values: &[u32]) -> Attributes {
    let numbered = (1_u16..).zip(values);
    expression(
        name,
        numbered.fold(Attributes::new(), |all, (kind, value)| all.number(kind, *value)),
    )
}

fn load(header: u32, offset: u32, length: u32) -> Attributes {
    numeric("payload", &[REG_1, header, offset, length])
}

fn meta(key: u32) -> Attributes {
    numeric("meta", &[REG_1, key])
}

fn set_priority() -> Attributes {
    expression("meta", Attributes::new().number(2, META_PRIORITY).number(3, REG_1))
}

fn compare(operator: u32, value: Field) -> Attributes {
    expression(
        "cmp",
        Attributes::new().number(1, REG_1).number(2, operator).data(3, &value.bytes()),
    )
}

fn immediate(register: u32, value: Field) -> Attributes {
    expression("immediate", Attributes::new().number(1, register).data(2, &value.bytes()))
}

fn verdict(code: u32, chain: Option<&[u8]>) -> Attributes {
    expression("immediate", Attributes::new().number(1, REG_VERDICT).verdict(2, code, chain))
}
