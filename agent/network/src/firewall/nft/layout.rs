//! The names of the chains and sets in a loaded table.

use std::collections::BTreeSet;
use std::io;

use netlink_sys::Socket;

use super::connection::dump_objects;
use super::message::{self, Attributes, Kind, find, find_name};
use crate::model::firewall::Family;

/// Prefix of the names that the kernel gives to the anonymous sets in rules.
const ANONYMOUS_PREFIX: &str = "__";

/// The objects that remain in a table when its rules are flushed.
#[derive(Debug, Default)]
pub(crate) struct Layout {
    /// Chains that are attached to a netfilter hook.
    pub(super) base_chains: BTreeSet<String>,
    pub(super) regular_chains: BTreeSet<String>,
    /// Named sets and maps.
    pub(super) sets: BTreeSet<String>,
}

impl Layout {
    /// Reads the layout of a table. Returns `None` if the table does not exist, or if another
    /// program has given it a flag such as `dormant`.
    pub(super) fn read(socket: &Socket, family: Family, table: &str) -> io::Result<Option<Self>> {
        let mut is_active = false;
        dump_objects(socket, family, table, Kind::GetTable, Attributes::new(), |object| {
            is_active = find(object, &[message::TABLE_FLAGS]).iter().all(|byte| *byte == 0);
        })?;
        if !is_active {
            return Ok(None);
        }

        let mut layout = Self::default();
        dump_objects(socket, family, table, Kind::GetChain, Attributes::new(), |chain| {
            let name = read_name(chain, message::CHAIN_NAME);
            if find(chain, &[message::CHAIN_HOOK]).is_empty() {
                layout.regular_chains.insert(name);
            } else {
                layout.base_chains.insert(name);
            }
        })?;
        dump_objects(socket, family, table, Kind::GetSet, Attributes::new(), |set| {
            layout.sets.insert(read_name(set, message::SET_NAME));
        })?;
        layout.sets.retain(|name| !name.starts_with(ANONYMOUS_PREFIX));
        Ok(Some(layout))
    }
}

fn read_name(object: &[u8], kind: u16) -> String {
    String::from_utf8_lossy(find_name(object, kind)).into_owned()
}
