//! Elements of sets and maps, in nft syntax and in the kernel's representation.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

use crate::model::desired::Protocol;
use crate::model::name::{hardware_address, node_mac};

/// Size of an interface name in bytes (`IFNAMSIZ`).
const INTERFACE_NAME_LEN: usize = 16;

/// A packet priority. nft writes it like a tc class, as `major:minor`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Class(pub(super) u32);

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{:x}:{:x}\"", self.0 >> 16, self.0 & 0xffff)
    }
}

/// One component of a key or a value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Field {
    Address(IpAddr),
    Subnet(IpNet),
    Protocol(Protocol),
    Port(u16),
    /// The source MAC address of a node's overlay frames.
    Node(Ipv4Addr),
    Interface(String),
    Mark(u32),
    Zone(u16),
    Class(Class),
    /// A verdict that jumps to the named chain.
    Jump(String),
}

impl Field {
    /// Returns the kernel's representation. For a subnet, that is its first address.
    pub(super) fn bytes(&self) -> Vec<u8> {
        match self {
            Self::Address(IpAddr::V4(address)) => address.octets().to_vec(),
            Self::Address(IpAddr::V6(address)) => address.octets().to_vec(),
            Self::Subnet(subnet) => Self::Address(subnet.network()).bytes(),
            // The IP protocol numbers.
            Self::Protocol(Protocol::Tcp) => vec![6],
            Self::Protocol(Protocol::Udp) => vec![17],
            Self::Protocol(Protocol::Sctp) => vec![132],
            Self::Port(port) => port.to_be_bytes().to_vec(),
            Self::Node(node) => hardware_address(*node).to_vec(),
            Self::Interface(name) => {
                name.bytes().chain(std::iter::repeat(0)).take(INTERFACE_NAME_LEN).collect()
            }
            Self::Mark(number) | Self::Class(Class(number)) => number.to_ne_bytes().to_vec(),
            Self::Zone(zone) => zone.to_ne_bytes().to_vec(),
            Self::Jump(chain) => chain.bytes().chain([0]).collect(),
        }
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => write!(f, "{address}"),
            Self::Subnet(subnet) => write!(f, "{subnet}"),
            Self::Protocol(protocol) => write!(f, "{protocol}"),
            Self::Port(number) | Self::Zone(number) => write!(f, "{number}"),
            Self::Node(node) => f.write_str(&node_mac(*node)),
            Self::Interface(name) => write!(f, "\"{name}\""),
            Self::Mark(mark) => write!(f, "{mark:#x}"),
            Self::Class(class) => write!(f, "{class}"),
            Self::Jump(chain) => write!(f, "jump {chain}"),
        }
    }
}

/// An element of a named set or map.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Element {
    pub(super) set: &'static str,
    pub(super) key: Vec<Field>,
    /// Empty unless the set is a map.
    pub(super) value: Vec<Field>,
}

/// An element as the kernel stores it. Absent parts are empty.
#[derive(Debug, Default, Hash)]
pub(super) struct RawElement {
    pub(super) key: Vec<u8>,
    /// The last key of a range of concatenated keys.
    pub(super) key_end: Vec<u8>,
    /// Whether `key` is the first key after an interval.
    pub(super) ends_interval: bool,
    pub(super) value: Vec<u8>,
    /// Whether `value` names a chain to jump to.
    pub(super) is_jump: bool,
}

impl Element {
    pub(super) fn new(set: &'static str, key: impl Into<Vec<Field>>) -> Self {
        Self { set, key: key.into(), value: Vec::new() }
    }

    /// Returns the map element with this key and `value`.
    pub(super) fn with(self, value: impl Into<Vec<Field>>) -> Self {
        Self { value: value.into(), ..self }
    }

    /// Returns the kernel's elements. A plain interval needs a second one for its end.
    pub(super) fn raw(&self) -> Vec<RawElement> {
        let first = RawElement {
            key: concatenate(&self.key),
            value: concatenate(&self.value),
            is_jump: matches!(self.value[..], [Field::Jump(_)]),
            ..RawElement::default()
        };
        let last = |subnet: &IpNet| Field::Address(subnet.broadcast());
        match &self.key[..] {
            [Field::Subnet(subnet)] => {
                let end = |key| RawElement { key, ends_interval: true, ..RawElement::default() };
                [first].into_iter().chain(successor(last(subnet).bytes()).map(end)).collect()
            }
            [Field::Subnet(from), Field::Subnet(to)] => {
                vec![RawElement { key_end: concatenate(&[last(from), last(to)]), ..first }]
            }
            _ => vec![first],
        }
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (lead, fields) in [("", &self.key), (" : ", &self.value)] {
            for (index, field) in fields.iter().enumerate() {
                write!(f, "{}{field}", if index == 0 { lead } else { " . " })?;
            }
        }
        Ok(())
    }
}

/// Joins fields. Each field of a concatenation fills whole 32-bit registers.
fn concatenate(fields: &[Field]) -> Vec<u8> {
    if let [only] = fields {
        return only.bytes();
    }
    let mut bytes = Vec::new();
    for field in fields {
        bytes.extend(field.bytes());
        bytes.resize(bytes.len().next_multiple_of(4), 0);
    }
    bytes
}

/// Increments a big-endian number. Returns `None` on overflow.
fn successor(mut number: Vec<u8>) -> Option<Vec<u8>> {
    let index = number.iter().rposition(|byte| *byte != u8::MAX)?;
    number[index] += 1;
    number[index + 1..].fill(0);
    Some(number)
}
