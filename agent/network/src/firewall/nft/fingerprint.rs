//! Digests of a table, which can be read over netlink and updated in proportion to a change.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;

use netlink_sys::Socket;

use super::change::Change;
use super::connection::dump_objects;
use super::element::RawElement;
use super::message::{self, Attributes, Kind, find, find_all, find_name};
use crate::model::firewall::Family;

/// The digests of everything in a table that affects packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fingerprint {
    family: Family,
    table: String,
    /// Digest of the table's identity and flags, and of its base chains.
    hooks: u64,
    /// Number and digest of the rules of each chain that has any.
    chains: BTreeMap<Vec<u8>, (usize, u64)>,
    /// Sum of the digests of each set's elements.
    sets: BTreeMap<&'static str, u64>,
}

impl Fingerprint {
    /// Returns the fingerprint of a table with empty sets, whose rules have not been read.
    pub(super) fn new(
        family: Family,
        table: &str,
        sets: impl Iterator<Item = &'static str>,
    ) -> Self {
        let sets = sets.map(|set| (set, 0)).collect();
        Self { family, table: table.to_owned(), hooks: 0, chains: BTreeMap::new(), sets }
    }

    pub(super) fn rule_count(&self) -> usize {
        self.chains.values().map(|(count, _)| count).sum()
    }

    /// Accounts for the elements that a change adds and removes.
    pub(super) fn count_elements(&mut self, change: &Change) {
        for (element, is_added) in &change.elements {
            let sum = self.sets.entry(element.set).or_default();
            for digest in element.raw().iter().map(digest) {
                *sum = if *is_added { sum.wrapping_add(digest) } else { sum.wrapping_sub(digest) };
            }
        }
    }

    /// Reads the table's hooks and all its rules from the kernel.
    pub(super) fn read_chains(&mut self, socket: &Socket) -> io::Result<()> {
        let mut hooks = DefaultHasher::new();
        self.dump(socket, Kind::GetTable, Attributes::new(), |table| {
            find(table, &[message::TABLE_HANDLE]).hash(&mut hooks);
            find(table, &[message::TABLE_FLAGS]).hash(&mut hooks);
        })?;
        self.dump(socket, Kind::GetChain, Attributes::new(), |chain| {
            if !find(chain, &[message::CHAIN_HOOK]).is_empty() {
                for kind in [message::CHAIN_NAME, message::CHAIN_HOOK, message::CHAIN_POLICY] {
                    find(chain, &[kind]).hash(&mut hooks);
                }
            }
        })?;
        self.hooks = hooks.finish();
        self.read_rules(socket, Attributes::new())
    }

    /// Reads the rules of one chain from the kernel again.
    pub(super) fn read_chain(&mut self, socket: &Socket, name: &str) -> io::Result<()> {
        self.chains.remove(name.as_bytes());
        self.read_rules(socket, Attributes::new().name(message::RULE_CHAIN, name))
    }

    fn read_rules(&mut self, socket: &Socket, filter: Attributes) -> io::Result<()> {
        let mut chains: BTreeMap<Vec<u8>, (usize, u64)> = BTreeMap::new();
        self.dump(socket, Kind::GetRule, filter, |rule| {
            let chain = chains.entry(find_name(rule, message::RULE_CHAIN).to_vec()).or_default();
            // Each digest includes the previous one, so the order of the rules counts.
            let (count, previous) = *chain;
            *chain = (count + 1, digest(&(previous, find(rule, &[message::RULE_EXPRESSIONS]))));
        })?;
        self.chains.extend(chains);
        Ok(())
    }

    /// Returns whether the kernel's table has this fingerprint.
    pub(super) fn is_current(&self, socket: &Socket) -> io::Result<bool> {
        let mut found = Self::new(self.family, &self.table, self.sets.keys().copied());
        found.read_chains(socket)?;
        if found.hooks != self.hooks || found.chains != self.chains {
            return Ok(false);
        }

        for (set, sum) in &mut found.sets {
            let filter = Attributes::new().name(message::ELEM_LIST_SET, set);
            self.dump(socket, Kind::GetElements, filter, |list| {
                let list = find(list, &[message::ELEM_LIST_ELEMENTS]);
                for element in find_all(list, message::LIST_ELEM).map(decode) {
                    // nft starts an interval set with a redundant end at address zero.
                    if !element.ends_interval || element.key.iter().any(|byte| *byte != 0) {
                        *sum = sum.wrapping_add(digest(&element));
                    }
                }
            })?;
        }
        Ok(found == *self)
    }

    /// Calls `visit` with the attributes of each matching object in the table.
    fn dump(
        &self,
        socket: &Socket,
        kind: Kind,
        filter: Attributes,
        visit: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        dump_objects(socket, self.family, &self.table, kind, filter, visit)
    }
}

fn decode(element: &[u8]) -> RawElement {
    let data = |kind: u16| find(element, &[kind, message::DATA_VALUE]).to_vec();
    let verdict = find(element, &[message::ELEM_DATA, message::DATA_VERDICT]);
    let is_jump = find(verdict, &[message::VERDICT_CODE]) == message::JUMP.to_be_bytes();
    RawElement {
        key: data(message::ELEM_KEY),
        key_end: data(message::ELEM_KEY_END),
        ends_interval: find(element, &[message::ELEM_FLAGS]) == message::INTERVAL_END.to_be_bytes(),
        value: match is_jump {
            true => find(verdict, &[message::VERDICT_CHAIN]).to_vec(),
            false => data(message::ELEM_DATA),
        },
        is_jump,
    }
}

fn digest<T: Hash>(value: &T) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
