//! The state of one table, from which its script and its incremental changes are derived.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::IpAddr;

use super::load_balance::Balance;
use super::{sets, static_chains};
use crate::firewall::nft::change::Change;
use crate::firewall::nft::element::Element;
use crate::firewall::nft::layout::Layout;
use crate::firewall::nft::rule::{Rule, Term};
use crate::model::collections::set_changes;
use crate::model::desired::Protocol;
use crate::model::firewall::{Family, FirewallModel};
use crate::model::name::InstanceNames;
use crate::model::port_range::PortRange;

/// The nftables ruleset, with one table per address family.
#[derive(Debug)]
pub(crate) struct Rules {
    pub(crate) tables: Vec<Table>,
}

impl Rules {
    pub(crate) fn new(names: &InstanceNames, views: &[FirewallModel]) -> Self {
        Self { tables: views.iter().map(|view| Table::new(names, view)).collect() }
    }

    /// Returns a script that atomically replaces all tables.
    pub(crate) fn script(&self) -> String {
        self.tables.iter().map(|table| table.script(&table.contents())).collect()
    }

    /// Moves to new models, and returns the change of each table. Returns `None` and changes nothing
    /// if the tables must be replaced.
    pub(crate) fn update(
        &mut self,
        names: &InstanceNames,
        views: &[FirewallModel],
    ) -> Option<Vec<Change>> {
        if self.tables.len() != views.len() {
            return None;
        }
        let tables = self.tables.iter().zip(views);
        let changes = tables.map(|(table, view)| table.topology_change(names, view));
        let mut changes: Vec<Change> = changes.collect::<Option<_>>()?;
        for ((table, view), change) in self.tables.iter_mut().zip(views).zip(&mut changes) {
            table.update(view, change);
        }
        Some(changes)
    }
}

/// One nftables table.
#[derive(Debug)]
pub(crate) struct Table {
    name: String,
    view: FirewallModel,
    /// The chains that change only when the table is replaced, in nft syntax.
    static_chains: String,
    /// Name and type of each set.
    sets: Vec<(&'static str, &'static str)>,
    balance: Balance,
    /// The preserved source ports that need a rule.
    preserved_ranges: BTreeSet<(IpAddr, PortRange)>,
}

impl Table {
    fn new(names: &InstanceNames, view: &FirewallModel) -> Self {
        let static_chains = static_chains(names, view);
        let preserved = view.source_ports.preserved.iter().copied();
        Self {
            name: names.table(),
            view: view.clone(),
            sets: sets::used_by(&static_chains),
            static_chains,
            balance: Balance::new(&view.balancers),
            preserved_ranges: preserved.filter(|(_, ports)| !ports.is_single()).collect(),
        }
    }

    pub(crate) fn family(&self) -> Family {
        self.view.family
    }

    pub(crate) fn set_names(&self) -> impl Iterator<Item = &'static str> {
        self.sets.iter().map(|(name, _)| *name)
    }

    /// Returns everything but the static chains, as a change to an empty table.
    pub(crate) fn contents(&self) -> Change {
        let mut all = Change::default();
        all.record(sets::topology(&self.view), true);
        sets::task_changes(&sets::without_tasks(&self.view), &self.view, &mut all);
        self.balance.add_all(&self.view.balancers, &mut all);
        all.chains.extend([self.source_ports(), self.target_ranges()]);
        self.remove_unused(&mut all);
        all
    }

    /// Returns a script that atomically replaces the table, given its [`Self::contents`].
    pub(crate) fn script(&self, contents: &Change) -> String {
        let table = self.qualified_name();
        format!("table {table} {{}}\ndelete table {table}\n{}", self.definition(contents))
    }

    /// Returns a script with the same result as [`Self::script`] that keeps the `loaded` table's
    /// base chains and sets. Returns `None` if this table needs other base chains or sets.
    ///
    /// Replacing a table drops packets: its new rules take effect before the kernel has finished
    /// the transaction, and miss elements of the new interval sets until then.
    pub(crate) fn refill_script(&self, contents: &Change, loaded: &Layout) -> Option<String> {
        let (base_chains, regular_chains) = chain_names(&self.static_chains);
        let sets: BTreeSet<&str> = self.set_names().collect();
        let has_same_layout = loaded.base_chains.iter().map(String::as_str).eq(base_chains)
            && loaded.sets.iter().map(String::as_str).eq(sets);
        if !has_same_layout {
            return None;
        }

        let table = self.qualified_name();
        let mut text = format!("flush table {table}\n");
        for &(name, kind) in &self.sets {
            // A load renumbers the slots. A packet that is still in the old rules must not look up
            // its slot in the new elements, where it would find another service's endpoint.
            let command = if kind.contains("classid") { "delete" } else { "flush" };
            let _ = writeln!(text, "{command} {} {table} {name}", set_keyword(kind));
        }

        for name in &loaded.regular_chains {
            if !regular_chains.contains(name.as_str()) && !contents.chains.contains_key(name) {
                let _ = writeln!(text, "delete chain {table} {name}");
            }
        }
        Some(text + self.definition(contents).as_str())
    }

    /// Returns the family and the name, as nft commands refer to the table.
    fn qualified_name(&self) -> String {
        format!("{} {}", self.family().expand("FAMILY"), self.name)
    }

    /// Returns the table with all its chains, sets and elements in nft syntax.
    fn definition(&self, contents: &Change) -> String {
        let family = self.family();
        let mut text = format!("table {} {{\n", self.qualified_name());

        for (name, rules) in &contents.chains {
            let _ = writeln!(text, "  chain {name} {{");
            for rule in rules {
                let terms: Vec<String> = rule.iter().map(|term| term.text(family)).collect();
                let _ = writeln!(text, "    {}", terms.join(" "));
            }
            text.push_str("  }\n");
        }

        for &(name, kind) in &self.sets {
            let keyword = set_keyword(kind);
            let _ = writeln!(text, "  {keyword} {name} {{\n    {}", family.expand(kind));
            let following = contents.elements.range(Element::new(name, Vec::new())..);
            let elements =
                following.map(|(element, _)| element).take_while(|element| element.set == name);
            let elements: Vec<String> = elements.map(ToString::to_string).collect();
            if !elements.is_empty() {
                let _ = writeln!(text, "    elements = {{ {} }}", elements.join(", "));
            }
            text.push_str("  }\n");
        }
        text + self.static_chains.as_str() + "}\n"
    }

    /// Returns the number of rules in the script.
    pub(crate) fn rule_count(&self, contents: &Change) -> usize {
        let words = self.static_chains.lines().filter_map(|line| line.split_whitespace().next());
        let fixed = words.filter(|first| !matches!(*first, "chain" | "type" | "}")).count();
        fixed + contents.chains.values().map(Vec::len).sum::<usize>()
    }

    /// Returns the change of networks and peers, or `None` if the static chains differ.
    fn topology_change(&self, names: &InstanceNames, view: &FirewallModel) -> Option<Change> {
        let mut change = Change::default();
        if sets::without_tasks(&self.view) != sets::without_tasks(view) {
            if static_chains(names, view) != self.static_chains {
                return None;
            }
            change.record(sets::topology(&self.view), false);
            change.record(sets::topology(view), true);
        }
        Some(change)
    }

    fn update(&mut self, view: &FirewallModel, change: &mut Change) {
        let old = std::mem::replace(&mut self.view, view.clone());
        sets::task_changes(&old, view, change);
        self.balance.update(&old.balancers, &view.balancers, change);

        let (before, after) = (&old.source_ports, &view.source_ports);
        let mut have_ports_changed = before.range != after.range;
        for (&(address, ports), is_added) in set_changes(&before.preserved, &after.preserved) {
            have_ports_changed |= match is_added {
                true => !ports.is_single() && self.preserved_ranges.insert((address, ports)),
                false => self.preserved_ranges.remove(&(address, ports)),
            };
        }
        if have_ports_changed {
            change.chains.extend([self.source_ports()]);
        }

        if old.targets.symmetric_difference(&view.targets).any(|(_, _, ports)| !ports.is_single()) {
            change.chains.extend([self.target_ranges()]);
        }
        self.remove_unused(change);
    }

    /// Removes what the static chains do not refer to.
    fn remove_unused(&self, change: &mut Change) {
        change.elements.retain(|element, _| self.set_names().any(|name| name == element.set));
        if !self.view.is_in_use() {
            change.chains.clear();
        }
    }

    /// Returns the chain that chooses the source ports of masqueraded connections.
    fn source_ports(&self) -> (String, Vec<Rule>) {
        let preserved = self.preserved_ranges.iter().map(|&(address, ports)| {
            vec![
                Term::From(address),
                Term::FromPorts(Protocol::Udp, ports),
                Term::MasqueradeAddress,
            ]
        });
        let (first, last) = self.view.source_ports.range.clone().into_inner();
        let others = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].map(|protocol| {
            vec![Term::Protocol(protocol), Term::Masquerade(PortRange { first, last })]
        });
        ("source_ports".to_owned(), preserved.chain(others).collect())
    }

    /// Returns the chain that admits peers to the port ranges of local containers.
    fn target_ranges(&self) -> (String, Vec<Rule>) {
        let ranges = self.view.targets.iter().filter(|(_, _, ports)| !ports.is_single());
        let rules = ranges.map(|&(address, protocol, ports)| {
            vec![Term::To(address), Term::ToPorts(protocol, ports), Term::Accept]
        });
        ("target_ranges".to_owned(), rules.collect())
    }
}

/// Returns nft's keyword for a set of type `kind`.
fn set_keyword(kind: &str) -> &'static str {
    if kind.contains(':') { "map" } else { "set" }
}

/// Returns the names of the base chains and of the regular chains that `chains` defines.
fn chain_names(chains: &str) -> (BTreeSet<&str>, BTreeSet<&str>) {
    let mut base = BTreeSet::new();
    let mut regular = BTreeSet::new();
    let lines = chains.lines().map(str::trim);
    for (line, next) in lines.clone().zip(lines.skip(1)) {
        let Some(header) = line.strip_prefix("chain ") else { continue };
        let names = if next.starts_with("type ") { &mut base } else { &mut regular };
        names.insert(header.trim_end_matches(" {"));
    }
    (base, regular)
}
