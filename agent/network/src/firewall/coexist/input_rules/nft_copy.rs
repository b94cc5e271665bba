//! Rewrites the listing of an nftables table as a table that filters published ports.

use std::collections::{BTreeMap, BTreeSet};

use shoal_findings::HostCheck;

use super::nft_kept::{self, KEPT, Naming};
use super::{Ports, Scope, TableCopy, destination, ignored_rule};
use crate::firewall::coexist::iptables_parser::words;
use crate::model::name::InstanceNames;

/// Keywords that need a local socket or another hook. `xt` stands for an iptables extension, which
/// `nft` can list but not load.
const UNSUPPORTED: [&str; 7] = ["cgroup", "flow", "skgid", "skuid", "socket", "synproxy", "xt"];
/// The priority that stands for an input chain's priority 0. Copies keep their order, and run
/// between the hooks of mangle (-150) and DNAT (-100).
const BASE_PRIORITY: i32 = -125;
const MAX_PRIORITY_OFFSET: i32 = 24;

/// A chain, set, map or stateful object.
struct Object<'a> {
    /// The line that opens the object, such as `set open {`.
    header: &'a str,
    name: &'a str,
    lines: Vec<&'a str>,
    hook: Option<Hook<'a>>,
}

struct Hook<'a> {
    name: &'a str,
    priority: i32,
    has_drop_policy: bool,
}

/// Returns the name of the copy of `table`.
pub(super) fn name(names: &InstanceNames, table: &str) -> String {
    format!("{}.input.{table}", names.table())
}

/// Returns the copy of a table that `nft --numeric-priority` has listed.
pub(super) fn copy(names: &InstanceNames, listing: &str, ports: &Ports) -> TableCopy {
    let header = listing.lines().find(|line| line.starts_with("table ")).unwrap_or_default();
    let ["table", family, table, ..] = words(header)[..] else { return TableCopy::default() };
    let is_dormant = |line: &str| line.starts_with("\tflags ") && line.contains("dormant");

    let objects = parse(listing);
    let used = used_by_input(&objects);
    let selectors = selectors(family, ports);
    let may_drop = used.iter().any(|object| object.may_drop());
    if !may_drop || selectors.is_empty() || listing.lines().any(is_dormant) {
        return TableCopy::default();
    }

    let source = format!("the nftables table {family} {table}");
    let filled_sets = sets_filled_by_packets(&objects);
    let has_kept = selectors.iter().any(|(scope, _)| *scope == Scope::Kept);
    let kept_maps = if has_kept { verdict_maps(&used) } else { BTreeMap::new() };
    let mut copy = TableCopy::default();
    let mut body = String::new();
    for object in used {
        if !object.is_chain() {
            body += &block(object.header, &object.lines);
            for naming in kept_maps.get(object.name).into_iter().flatten() {
                let header = format!("map {}{} {{", object.name, naming.map_suffix());
                body += &block(&header, &nft_kept::map(&object.lines, *naming));
            }
            continue;
        }

        let (rules, ignored): (Vec<&str>, Vec<&str>) =
            object.lines.iter().copied().partition(|rule| is_supported(rule));
        copy.findings.extend(ignored.iter().map(|rule| ignored_rule(&source, rule)));
        for rule in rules.iter().filter(|rule| looks_up(rule, &filled_sets)) {
            copy.findings.push(HostCheck::Firewall.note(
                format!("published ports have their own copy of a set that packets fill, in this rule of {source}: {rule}"),
                "move the rules that use the set to a prerouting chain",
            ));
        }

        body += &block(object.header, &rules);
        if has_kept {
            let rules =
                Vec::from_iter(rules.iter().filter_map(|rule| nft_kept::rule(object.name, rule)));
            body += &block(&format!("chain {}{KEPT} {{", object.name), &rules);
        }
        if let Some(hook) = &object.hook {
            body += &entry_chains(names, object.name, hook, &selectors);
        }
    }
    copy.text = format!("table {family} {} {{\n{body}}}\n", name(names, table));
    copy
}

fn block(header: &str, lines: &[impl AsRef<str>]) -> String {
    let lines: String = lines.iter().map(|line| format!("    {}\n", line.as_ref())).collect();
    format!("  {header}\n{lines}  }}\n")
}

/// Splits a table into its objects, which `nft` indents by one tab.
fn parse(listing: &str) -> Vec<Object<'_>> {
    let mut objects: Vec<Object<'_>> = Vec::new();
    for line in listing.lines() {
        let text = line.trim();
        if !line.starts_with("\t\t") {
            if let Some(header) = text.strip_suffix(" {").filter(|_| line.starts_with('\t')) {
                let name = header.rsplit(' ').next().unwrap_or_default();
                objects.push(Object { header: text, name, lines: Vec::new(), hook: None });
            }
        } else if let Some(object) = objects.last_mut() {
            if !object.is_chain() {
                object.lines.push(text);
            } else if let Some(hook) = Hook::parse(text) {
                object.hook = Some(hook);
            } else if !text.starts_with("comment ") {
                object.lines.push(text);
            }
        }
    }
    objects
}

impl<'a> Hook<'a> {
    /// Parses a line such as `type filter hook input priority 0; policy drop;`.
    fn parse(line: &'a str) -> Option<Self> {
        let words = words(line);
        let ["type", kind, "hook", hook, ..] = words[..] else { return None };
        let priority = words.iter().skip_while(|word| **word != "priority").nth(1);
        let priority = priority.and_then(|word| word.trim_end_matches(';').parse().ok());
        Some(Self {
            name: if kind == "filter" { hook } else { kind },
            priority: priority.unwrap_or_default(),
            has_drop_policy: line.contains("policy drop"),
        })
    }
}

impl<'a> Object<'a> {
    fn is_chain(&self) -> bool {
        self.header.starts_with("chain ")
    }

    /// Returns the words that can be verdicts or the names of other objects. Sets have none.
    fn symbols(&self) -> impl Iterator<Item = &'a str> {
        let has_symbols = self.is_chain() || self.header.starts_with("map ");
        let lines = self.lines.iter().copied().filter(move |_| has_symbols);
        lines.flat_map(words).map(|word| word.trim_matches(['@', '"', ',']))
    }

    fn may_drop(&self) -> bool {
        self.hook.as_ref().is_some_and(|hook| hook.has_drop_policy)
            || self.symbols().any(|word| matches!(word, "drop" | "reject" | "queue"))
    }
}

/// Returns the input chains and everything that they refer to, in the order of the listing.
fn used_by_input<'a, 'b>(objects: &'b [Object<'a>]) -> Vec<&'b Object<'a>> {
    let mut symbols = BTreeSet::new();
    loop {
        let is_used = |object: &&Object<'_>| match &object.hook {
            Some(hook) => hook.name == "input",
            None => symbols.contains(object.name) && !object.header.starts_with("flowtable "),
        };
        let used: Vec<&Object<'a>> = objects.iter().filter(is_used).collect();

        let count = symbols.len();
        symbols.extend(used.iter().flat_map(|object| object.symbols()));
        if symbols.len() == count {
            return used;
        }
    }
}

fn is_supported(rule: &str) -> bool {
    let words = words(rule);
    // These words are followed by a name that the operator has chosen.
    let is_name = |index: usize| index > 0 && matches!(words[index - 1], "jump" | "goto" | "meter");
    !words.iter().enumerate().any(|(index, word)| UNSUPPORTED.contains(word) && !is_name(index))
}

fn is_set_update(word: &str) -> bool {
    matches!(word, "add" | "update" | "delete")
}

/// Returns the sets that any rule changes, each as `@NAME`.
fn sets_filled_by_packets<'a>(objects: &[Object<'a>]) -> BTreeSet<&'a str> {
    let mut sets = BTreeSet::new();
    for rule in objects.iter().filter(|object| object.is_chain()).flat_map(|chain| &chain.lines) {
        let words = words(rule);
        sets.extend(words.windows(2).filter(|pair| is_set_update(pair[0])).map(|pair| pair[1]));
    }
    sets
}

fn looks_up(rule: &str, sets: &BTreeSet<&str>) -> bool {
    words(rule).windows(2).any(|pair| !is_set_update(pair[0]) && sets.contains(pair[1]))
}

/// Returns the named verdict maps that rules look up, each with what those rules name.
fn verdict_maps<'a>(objects: &[&Object<'a>]) -> BTreeMap<&'a str, BTreeSet<Naming>> {
    let mut maps: BTreeMap<&str, BTreeSet<Naming>> = BTreeMap::new();
    for rule in objects.iter().filter(|object| object.is_chain()).flat_map(|chain| &chain.lines) {
        let words = words(rule);
        for pair in words.windows(2).filter(|pair| pair[0] == "vmap") {
            if let Some(name) = pair[1].strip_prefix('@') {
                maps.entry(name).or_default().insert(Naming::of(&words));
            }
        }
    }
    maps
}

/// Returns the matches for the ports that a table of `family` can see.
fn selectors(family: &str, ports: &Ports) -> Vec<(Scope, String)> {
    let mut groups: BTreeMap<(Scope, String), Vec<String>> = BTreeMap::new();
    for (scope, port) in ports {
        let is_ipv4 = port.address.is_some_and(|address| address.is_ipv4());
        let (header, version) = if is_ipv4 { ("ip", "ipv4") } else { ("ip6", "ipv6") };
        let address = match destination(port) {
            _ if family != "inet" && family != header => continue,
            Some(address) => format!("{header} daddr {address} "),
            None if family == "inet" => format!("meta nfproto {version} "),
            None => String::new(),
        };
        let key = (*scope, format!("{address}{} dport", port.protocol));
        groups.entry(key).or_default().push(port.ports.to_string());
    }

    let groups = groups.into_iter();
    groups.map(|((scope, key), all)| (scope, format!("{key} {{ {} }}", all.join(", ")))).collect()
}

/// Returns the base chain that sends remote clients of published ports to the copy of `chain`, and
/// the chain that stands for its policy.
fn entry_chains(
    names: &InstanceNames,
    chain: &str,
    hook: &Hook<'_>,
    selectors: &[(Scope, String)],
) -> String {
    let priority = BASE_PRIORITY + hook.priority.clamp(-MAX_PRIORITY_OFFSET, MAX_PRIORITY_OFFSET);
    let mut rules = vec![
        format!("type filter hook prerouting priority {priority}; policy accept;"),
        "ct state != new accept".to_owned(),
    ];
    let local_devices = ["lo".to_owned(), names.veths(), names.overlay()];
    rules.extend(local_devices.map(|device| format!("iifname \"{device}\" accept")));
    rules.extend(selectors.iter().map(|(scope, selector)| {
        let suffix = if *scope == Scope::Kept { KEPT } else { ".policy" };
        format!("{selector} fib daddr type local goto {chain}{suffix}")
    }));

    let policy = if hook.has_drop_policy { "drop" } else { "accept" };
    block(&format!("chain {chain}.policy {{"), &[&format!("jump {chain}"), policy])
        + &block(&format!("chain {chain}.ports {{"), &rules)
}
