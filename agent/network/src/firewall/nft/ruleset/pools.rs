//! Pools of the rules that select a load balancer's endpoint.
//!
//! Even balancing needs a counter, and therefore a rule, for each load balancer. Adding a rule makes
//! the kernel validate the whole table, and every transaction visits every chain. The rules are
//! therefore created ahead of time, many to a chain, and name no service. Each is a *slot*: it
//! matches one class and replaces it with one of a fixed number of consecutive classes. The major
//! number of a class identifies the pool.

use std::collections::{BTreeMap, VecDeque};

use crate::firewall::nft::change::Change;
use crate::firewall::nft::element::{Class, Element, Field};
use crate::firewall::nft::rule::{Rule, Selector, Term};

/// Major number of the first pool. Traffic shaping conventionally uses small numbers.
const FIRST_MAJOR: u32 = 0xa000;
/// Number of minor numbers.
pub(super) const CLASSES_PER_POOL: u32 = 1 << 16;
/// Bounds for the number of rules in a pool. A new connection is compared with each.
const MIN_RULES: u32 = 4;
const MAX_RULES: u32 = 64;
/// Number of slots in a pool for single endpoints, which need no rules.
const SINGLE_SLOTS: u32 = 1024;
/// Number of unused pools from which one is rewritten instead of adding another.
const MAX_UNUSED_POOLS: usize = 32;

/// Allocator of slots.
#[derive(Debug, Default)]
pub(super) struct Pools {
    pools: Vec<Pool>,
    /// Unused slots, the least recently used first.
    free: BTreeMap<Selector, VecDeque<Class>>,
}

#[derive(Debug)]
struct Pool {
    selector: Selector,
    size: u32,
    used: u32,
}

impl Pools {
    /// Returns an unused slot. If that takes another pool, it is recorded in `change`.
    pub(super) fn acquire(&mut self, selector: Selector, change: &mut Change) -> Class {
        loop {
            if let Some(slot) = self.free.get_mut(&selector).and_then(VecDeque::pop_front) {
                self.pools[index_of(slot)].used += 1;
                return slot;
            }
            self.grow(selector, change);
        }
    }

    pub(super) fn release(&mut self, slot: Class) {
        let pool = &mut self.pools[index_of(slot)];
        pool.used -= 1;
        self.free.entry(pool.selector).or_default().push_back(slot);
    }

    /// Adds the chains of all pools, and the elements that jump to them.
    pub(super) fn add_all(&self, change: &mut Change) {
        for (index, pool) in self.pools.iter().enumerate() {
            change.chains.insert(chain(index), pool.rules(index));
            change.record([jump(index)], true);
        }
    }

    /// Provides free slots for `selector` in a new pool, or in a rewritten one if too many pools
    /// are unused.
    fn grow(&mut self, selector: Selector, change: &mut Change) {
        // Double the selector's capacity, within the limits of one pool.
        let similar = self.pools.iter().filter(|pool| pool.selector == selector);
        let capacity: u32 = similar.map(|pool| pool.size).sum();
        let size = match selector.choices() {
            1 => SINGLE_SLOTS,
            choices => capacity.clamp(MIN_RULES, MAX_RULES).min(CLASSES_PER_POOL / choices),
        };

        let pool = Pool { selector, size, used: 0 };
        let mut unused = (0..self.pools.len()).filter(|index| self.pools[*index].used == 0);
        let index = unused.nth(MAX_UNUSED_POOLS - 1).unwrap_or(self.pools.len());
        change.chains.insert(chain(index), pool.rules(index));
        self.free.insert(selector, pool.slots(index).collect());
        if let Some(old) = self.pools.get_mut(index) {
            self.free.entry(old.selector).or_default().retain(|slot| index_of(*slot) != index);
            *old = pool;
        } else {
            change.record([jump(index)], true);
            self.pools.push(pool);
        }
    }
}

impl Pool {
    fn slots(&self, index: usize) -> impl Iterator<Item = Class> + use<> {
        let Class(first) = first_class(index);
        let step = self.selector.choices();
        (0..self.size).map(move |number| Class(first + number * step))
    }

    fn rules(&self, index: usize) -> Vec<Rule> {
        let rule =
            |slot| vec![Term::HasClass(slot), Term::Select(self.selector, slot), Term::Return];
        match self.selector.choices() {
            1 => Vec::new(),
            _ => self.slots(index).map(rule).collect(),
        }
    }
}

fn first_class(index: usize) -> Class {
    Class((FIRST_MAJOR + index as u32) * CLASSES_PER_POOL)
}

fn index_of(slot: Class) -> usize {
    (slot.0 / CLASSES_PER_POOL - FIRST_MAJOR) as usize
}

fn chain(index: usize) -> String {
    format!("pool_{index}")
}

fn jump(index: usize) -> Element {
    Element::new("pools", [Field::Class(first_class(index))]).with([Field::Jump(chain(index))])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growing_service_leaves_few_unused_pools() {
        let (mut pools, mut change) = (Pools::default(), Change::default());
        let mut held = pools.acquire(Selector::RoundRobin(1), &mut change);
        for selector in (2..200).chain(2..200).map(Selector::RoundRobin) {
            let slot = pools.acquire(selector, &mut change);
            assert_ne!(index_of(slot), index_of(held));
            let rules = &change.chains[&chain(index_of(slot))];
            assert!(rules.iter().any(|rule| rule[1] == Term::Select(selector, slot)));
            pools.release(std::mem::replace(&mut held, slot));
        }
        assert_eq!(change.chains.len(), MAX_UNUSED_POOLS + 1);
    }
}
