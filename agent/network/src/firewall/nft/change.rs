//! A change to a loaded table, and its netlink requests.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL};

use super::element::{Element, RawElement};
use super::message::{self, Attributes, Kind};
use super::rule::Rule;
use crate::model::firewall::Family;

/// Maximum number of elements per message, because attribute lengths have 16 bits.
const MAX_ELEMENTS_PER_MESSAGE: usize = 256;

/// The elements and chains that differ between two states of a table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Change {
    /// Whether each element is added or removed.
    pub(super) elements: BTreeMap<Element, bool>,
    /// The new rules of each chain that is created or rewritten.
    pub(super) chains: BTreeMap<String, Vec<Rule>>,
}

impl Change {
    /// Records additions or removals. Adding and removing the same element cancel out.
    pub(super) fn record(&mut self, elements: impl IntoIterator<Item = Element>, is_added: bool) {
        for element in elements {
            match self.elements.entry(element) {
                Entry::Vacant(entry) => _ = entry.insert(is_added),
                Entry::Occupied(entry) if *entry.get() != is_added => _ = entry.remove(),
                Entry::Occupied(_) => {}
            }
        }
    }

    /// Returns the requests for the change. They fail unless the kernel has exactly the elements
    /// that are removed and none of those that are added.
    pub(super) fn requests(&self, family: Family, table: &str) -> Vec<Vec<u8>> {
        let in_table = || Attributes::new().name(message::TABLE, table);
        let mut requests = Vec::new();
        for (name, rules) in &self.chains {
            let chain = in_table().name(message::CHAIN_NAME, name);
            requests.push(chain.request(Kind::NewChain, family, NLM_F_CREATE));
            let in_chain = in_table().name(message::RULE_CHAIN, name);
            requests.push(in_chain.request(Kind::DeleteRule, family, 0));
            for rule in rules {
                let expressions = rule.iter().flat_map(|term| term.expressions(family));
                let rule = in_chain.clone().list(message::RULE_EXPRESSIONS, expressions);
                requests.push(rule.request(Kind::NewRule, family, NLM_F_CREATE | NLM_F_APPEND));
            }
        }

        for (is_added, kind, flags) in
            [(false, Kind::DeleteElements, 0), (true, Kind::NewElements, NLM_F_CREATE | NLM_F_EXCL)]
        {
            let elements = self.elements.iter().filter(|(_, added)| **added == is_added);
            let elements: Vec<&Element> = elements.map(|(element, _)| element).collect();
            let sets = elements.chunk_by(|element, next| element.set == next.set);
            for chunk in sets.flat_map(|set| set.chunks(MAX_ELEMENTS_PER_MESSAGE)) {
                let raw = chunk.iter().flat_map(|element| element.raw());
                let list = in_table()
                    .name(message::ELEM_LIST_SET, chunk[0].set)
                    .list(message::ELEM_LIST_ELEMENTS, raw.map(|raw| encode(&raw, is_added)));
                requests.push(list.request(kind, family, flags));
            }
        }
        requests
    }
}

fn encode(element: &RawElement, with_value: bool) -> Attributes {
    let key = Attributes::new()
        .data(message::ELEM_KEY, &element.key)
        .data(message::ELEM_KEY_END, &element.key_end);
    if element.ends_interval {
        key.number(message::ELEM_FLAGS, message::INTERVAL_END)
    } else if !with_value {
        key
    } else if element.is_jump {
        key.verdict(message::ELEM_DATA, message::JUMP, Some(element.value.as_slice()))
    } else {
        key.data(message::ELEM_DATA, &element.value)
    }
}
