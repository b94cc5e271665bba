//! Generates `iptables-restore --noflush` input that turns the current rules into the desired ones.
//! In this mode, declaring a chain creates or flushes it, and other chains are untouched.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::chains::{Chains, Table};
use super::rules::Rules;
use super::save_parser::{Jump, Listing, Part};

/// Changes to one table.
struct Change<'a> {
    /// Chains to write, with their rules.
    fill: Vec<(&'a String, &'a Vec<String>)>,
    /// Chains to delete.
    remove: Vec<&'a String>,
    /// Rules to delete from chains that the engine does not own.
    cut: Vec<String>,
    /// Chains that need a jump at the top of their built-in chain.
    lead: Vec<&'a String>,
}

/// Returns an incremental update from the previously applied rules. Empty if no chain differs.
pub(super) fn from_known(own: &Chains, before: &Rules, wanted: &Rules) -> String {
    let none = BTreeMap::new();
    let changes = Table::ALL.map(|table| {
        let before = before.tables.get(&table).unwrap_or(&none);
        let wanted = wanted.tables.get(&table).unwrap_or(&none);
        let is_gone = |chain: &&String| !wanted.contains_key(*chain);
        let cut = before.keys().filter(is_gone);
        let cut = cut.filter_map(|chain| Some(Jump::to(own.hook(chain)?, chain).rule));
        let change = Change {
            fill: wanted
                .iter()
                .filter(|(chain, rules)| before.get(*chain) != Some(rules))
                .collect(),
            remove: before.keys().filter(is_gone).collect(),
            cut: cut.collect(),
            lead: wanted.keys().filter(|chain| !before.contains_key(*chain)).collect(),
        };
        change.text(own, table)
    });
    changes.concat()
}

/// Returns a full update from a listing, which rewrites every chain and reinserts every jump.
pub(super) fn from_found(own: &Chains, found: &Listing, wanted: &Rules) -> String {
    let (none, nothing) = (BTreeMap::new(), Part::default());
    let changes = Table::ALL.map(|table| {
        let found = found.tables.get(&table).unwrap_or(&nothing);
        let wanted = wanted.tables.get(&table).unwrap_or(&none);
        // A chain cannot be deleted while a foreign rule references it.
        let strangers = found.strangers.iter().filter(|rule| !wanted.contains_key(&rule.to));
        let change = Change {
            fill: wanted.iter().collect(),
            remove: found.chains.keys().filter(|chain| !wanted.contains_key(*chain)).collect(),
            cut: found.jumps.iter().chain(strangers).map(|jump| jump.rule.clone()).collect(),
            lead: wanted.keys().collect(),
        };
        change.text(own, table)
    });
    changes.concat()
}

impl Change<'_> {
    fn text(&self, own: &Chains, table: Table) -> String {
        let Self { fill, remove, cut, lead } = self;
        let mut text = String::new();
        for chain in fill.iter().map(|(chain, _)| chain).chain(remove) {
            let _ = writeln!(text, ":{chain} - [0:0]");
        }
        for rule in cut {
            let _ = writeln!(text, "-D {rule}");
        }
        for chain in lead {
            if let Some(hook) = own.hook(chain) {
                let _ = writeln!(text, "-I {}", Jump::to(hook, chain).rule);
            }
        }
        for (chain, rules) in fill {
            for rule in *rules {
                let _ = writeln!(text, "-A {chain} {rule}");
            }
        }
        for chain in remove {
            let _ = writeln!(text, "-X {chain}");
        }
        if text.is_empty() { text } else { format!("*{table}\n{text}COMMIT\n") }
    }
}
