//! Netlink messages and attributes of nftables. The names follow linux/netfilter/nf_tables.h.

use netlink_packet_core::{NLA_F_NESTED, NlasIterator};

use crate::kernel::netlink::{self, Frame};
use crate::model::firewall::Family;

/// `NFNL_SUBSYS_NFTABLES`.
pub(super) const SUBSYSTEM: u16 = 10;
/// Size of `struct nfgenmsg` and of `struct nlattr` in bytes.
const HEADER_LEN: usize = 4;

/// The first attribute of every object names its table.
pub(super) const TABLE: u16 = 1;
pub(super) const TABLE_FLAGS: u16 = 2;
pub(super) const TABLE_HANDLE: u16 = 4;
pub(super) const CHAIN_NAME: u16 = 3;
pub(super) const CHAIN_HOOK: u16 = 4;
pub(super) const CHAIN_POLICY: u16 = 5;
pub(super) const RULE_CHAIN: u16 = 2;
pub(super) const RULE_EXPRESSIONS: u16 = 4;
pub(super) const SET_NAME: u16 = 2;
pub(super) const LIST_ELEM: u16 = 1;
pub(super) const ELEM_LIST_SET: u16 = 2;
pub(super) const ELEM_LIST_ELEMENTS: u16 = 3;
pub(super) const ELEM_KEY: u16 = 1;
pub(super) const ELEM_DATA: u16 = 2;
pub(super) const ELEM_FLAGS: u16 = 3;
pub(super) const ELEM_KEY_END: u16 = 10;
pub(super) const DATA_VALUE: u16 = 1;
pub(super) const DATA_VERDICT: u16 = 2;
pub(super) const VERDICT_CODE: u16 = 1;
pub(super) const VERDICT_CHAIN: u16 = 2;
pub(super) const GEN_ID: u16 = 1;

pub(super) const INTERVAL_END: u32 = 1;
pub(super) const ACCEPT: u32 = 1;
pub(super) const JUMP: u32 = (-3_i32).cast_unsigned();
pub(super) const GOTO: u32 = (-4_i32).cast_unsigned();
pub(super) const RETURN: u32 = (-5_i32).cast_unsigned();

/// A message type.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    GetTable = 1,
    NewChain = 3,
    GetChain = 4,
    NewRule = 6,
    GetRule = 7,
    DeleteRule = 8,
    GetSet = 10,
    NewElements = 12,
    GetElements = 13,
    DeleteElements = 14,
    GetGeneration = 16,
}

/// A sequence of encoded attributes.
#[derive(Debug, Clone, Default)]
pub(super) struct Attributes(Vec<u8>);

impl Attributes {
    pub(super) fn new() -> Self {
        Self::default()
    }

    pub(super) fn bytes(mut self, kind: u16, value: &[u8]) -> Self {
        self.0.extend_from_slice(&((HEADER_LEN + value.len()) as u16).to_ne_bytes());
        self.0.extend_from_slice(&kind.to_ne_bytes());
        self.0.extend_from_slice(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    pub(super) fn number(self, kind: u16, value: u32) -> Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    pub(super) fn name(self, kind: u16, name: &str) -> Self {
        self.bytes(kind, &[name.as_bytes(), b"\0".as_slice()].concat())
    }

    pub(super) fn nested(self, kind: u16, children: Self) -> Self {
        self.bytes(kind | NLA_F_NESTED, &children.0)
    }

    /// Appends a list of expressions or elements.
    pub(super) fn list(self, kind: u16, items: impl Iterator<Item = Self>) -> Self {
        self.nested(kind, items.fold(Self::new(), |list, item| list.nested(LIST_ELEM, item)))
    }

    /// Appends a constant, unless it is empty.
    pub(super) fn data(self, kind: u16, value: &[u8]) -> Self {
        match value {
            [] => self,
            value => self.nested(kind, Self::new().bytes(DATA_VALUE, value)),
        }
    }

    /// Appends a verdict, with the NUL-terminated name of its chain if it has one.
    pub(super) fn verdict(self, kind: u16, code: u32, chain: Option<&[u8]>) -> Self {
        let mut verdict = Self::new().number(VERDICT_CODE, code);
        if let Some(chain) = chain {
            verdict = verdict.bytes(VERDICT_CHAIN, chain);
        }
        self.nested(kind, Self::new().nested(DATA_VERDICT, verdict))
    }

    /// Encodes a request with these attributes.
    pub(super) fn request(&self, kind: Kind, family: Family, flags: u16) -> Vec<u8> {
        // `struct nfgenmsg` holds the family, a version and a resource ID. The high byte of the
        // message type selects the subsystem.
        let payload = [[family.number(), 0, 0, 0].as_slice(), self.0.as_slice()].concat();
        netlink::request((SUBSYSTEM << 8) | kind as u16, flags, &payload)
    }
}

/// Returns the attributes of a received message.
pub(super) fn attributes<'a>(frame: &Frame<'a>) -> &'a [u8] {
    frame.payload().get(HEADER_LEN..).unwrap_or_default()
}

/// Returns the values of all attributes of one kind.
pub(super) fn find_all(attributes: &[u8], kind: u16) -> impl Iterator<Item = &[u8]> {
    let all = NlasIterator::new(attributes).map_while(Result::ok);
    all.filter(move |attribute| attribute.kind() == kind).map(|attribute| {
        let length = usize::from(attribute.length());
        &attribute.into_inner()[HEADER_LEN..length]
    })
}

/// Returns the value at a path of nested attributes, which is empty if there is none.
pub(super) fn find<'a>(attributes: &'a [u8], path: &[u16]) -> &'a [u8] {
    path.iter().fold(attributes, |parent, kind| find_all(parent, *kind).next().unwrap_or_default())
}

/// Returns the value of a string attribute, without its NUL.
pub(super) fn find_name(attributes: &[u8], kind: u16) -> &[u8] {
    find(attributes, &[kind]).strip_suffix(b"\0").unwrap_or_default()
}
