//! Generates `iptables-restore --noflush` input that turns the current rules into the desired ones.
//! In this mode, declaring a chain creates or flushes it, and other chains are untouched.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::chains::{Chains, Table};
use super::rules::Rules;
use super::save_parser::{Jump, Listing, TableListing};

/// Changes to one table.
struct Change<'a> {
    /// Chains to write, with their rules.
    fill: Vec<(&'a String, &'a Vec<String>)>,
    /// Chains to delete.
    remove: Vec<&'a String>,
    /// Rules to delete from chains that the engine does not own.
    delete_rules: Vec<String>,
    /// Chains that need a jump at the top of their built-in chain.
    insert_jumps: Vec<&'a String>,
}

/// Returns an incremental update from the previously applied rules. Empty if no chain differs.
pub(super) fn incremental(own: &Chains, before: &Rules, wanted: &Rules) -> String {
    let none = BTreeMap::new();
    let changes = Table::ALL.map(|table| {
        let before = before.tables.get(&table).unwrap_or(&none);
        let wanted = wanted.tables.get(&table).unwrap_or(&none);
        let is_gone = |chain: &&String| !wanted.contains_key(*chain);
        let delete_rules = before.keys().filter(is_gone);
        let delete_rules =
            delete_rules.filter_map(|chain| Some(Jump::to(own.hook(chain)?, chain).rule));

        let change = Change {
            fill: wanted
                .iter()
                .filter(|(chain, rules)| before.get(*chain) != Some(rules))
                .collect(),
            remove: before.keys().filter(is_gone).collect(),
            delete_rules: delete_rules.collect(),
            insert_jumps: wanted.keys().filter(|chain| !before.contains_key(*chain)).collect(),
        };
        change.render(own, table)
    });
    changes.concat()
}

/// Returns a full update from a listing, which rewrites every chain and reinserts every jump.
pub(super) fn full_rewrite(own: &Chains, found: &Listing, wanted: &Rules) -> String {
    let none = BTreeMap::new();
    let nothing = TableListing::default();
    let changes = Table::ALL.map(|table| {
        let found = found.tables.get(&table).unwrap_or(&nothing);
        let wanted = wanted.tables.get(&table).unwrap_or(&none);
        // A chain cannot be deleted while a foreign rule references it.
        let foreign = found.foreign_jumps.iter().filter(|rule| !wanted.contains_key(&rule.to));
        let change = Change {
            fill: wanted.iter().collect(),
            remove: found.chains.keys().filter(|chain| !wanted.contains_key(*chain)).collect(),
            delete_rules: found.jumps.iter().chain(foreign).map(|jump| jump.rule.clone()).collect(),
            insert_jumps: wanted.keys().collect(),
        };
        change.render(own, table)
    });
    changes.concat()
}

impl Change<'_> {
    fn render(&self, own: &Chains, table: Table) -> String {
        let Self { fill, remove, delete_rules, insert_jumps } = self;
        let mut text = String::new();
        for chain in fill.iter().map(|(chain, _)| chain).chain(remove) {
            let _ = writeln!(text, ":{chain} - [0:0]");
        }

        for rule in delete_rules {
            let _ = writeln!(text, "-D {rule}");
        }
        for chain in insert_jumps {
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
