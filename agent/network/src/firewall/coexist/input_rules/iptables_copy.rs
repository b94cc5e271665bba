//! Rewrites the `INPUT` chain of iptables as chains of the `mangle` table that filter published
//! ports. That table cannot reject a packet, so the copy drops it.

use std::collections::BTreeMap;

use shoal_findings::{Finding, HostCheck};

use super::{Ports, Scope, TableCopy, destination, ignored_rule};
use crate::firewall::coexist::iptables_parser::words;
use crate::firewall::coexist::ruleset::{
    ENGINE_PREFIX, is_blocklist_zone, is_policy_chain, is_wildcard, is_zone_dispatch,
};
use crate::firewall::coexist::survey::Variant;
use crate::firewall::iptables::Chains;
use crate::model::name::InstanceNames;

/// Targets that work in `mangle` as they do in `filter`.
const PORTABLE_TARGETS: [&str; 9] =
    ["ACCEPT", "AUDIT", "CONNMARK", "LOG", "MARK", "NFLOG", "NFQUEUE", "RETURN", "SET"];
const DROPPING_TARGETS: [&str; 3] = ["DROP", "REJECT", "TARPIT"];
/// Match modules that need a local socket.
const UNSUPPORTED_MODULES: [&str; 3] = ["cgroup", "owner", "socket"];

/// A line of `iptables-save`.
struct Rule<'a> {
    line: &'a str,
    chain: &'a str,
    matches: Vec<&'a str>,
    /// `-j` or `-g`. Empty, like the target, if the rule only has an effect, as in `ufw limit`.
    action: &'a str,
    target: &'a str,
    target_options: Vec<&'a str>,
}

impl<'a> Rule<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let words = words(line.strip_prefix("-A ")?);
        let (chain, words) = words.split_first()?;
        let position = words.iter().position(|word| matches!(*word, "-j" | "-g"));
        let (matches, verdict) = words.split_at(position.unwrap_or(words.len()));
        let (action, target, options) = match verdict {
            [action, target, options @ ..] => (*action, *target, options),
            _ => ("", "", verdict),
        };
        let (matches, target_options) = (matches.to_vec(), options.to_vec());
        Some(Self { line, chain, matches, action, target, target_options })
    }

    /// Returns the words after each of `options` that the rule has without negation.
    fn arguments(&self, options: &[&str]) -> impl Iterator<Item = &[&'a str]> {
        let is_negated = |index: usize| index > 0 && self.matches[index - 1] == "!";
        let indexes = 0..self.matches.len();
        let found = indexes
            .filter(move |&index| options.contains(&self.matches[index]) && !is_negated(index));
        found.map(|index| &self.matches[index + 1..])
    }

    /// Returns whether the rule applies only to the values that it lists for one of `options`.
    fn names(&self, options: &[&str]) -> bool {
        self.arguments(options).any(|words| words.first().is_some_and(|value| !is_wildcard(value)))
    }

    fn names_source(&self) -> bool {
        let has_sources =
            |words: &[&str]| words.get(1).is_some_and(|flags| flags.starts_with("src"));
        self.names(&["-s", "--src-range"]) || self.arguments(&["--match-set"]).any(has_sources)
    }

    fn needs_socket(&self) -> bool {
        self.matches
            .windows(2)
            .any(|pair| pair[0] == "-m" && UNSUPPORTED_MODULES.contains(&pair[1]))
    }
}

/// The chains that `INPUT` can reach, starting with itself.
struct InputChains<'a> {
    prefix: String,
    names: Vec<&'a str>,
    rules: BTreeMap<&'a str, Vec<Rule<'a>>>,
}

impl<'a> InputChains<'a> {
    fn parse(listing: &'a str, prefix: String) -> Self {
        let mut rules: BTreeMap<&str, Vec<Rule<'_>>> =
            listing.lines().filter_map(declared_chain).map(|chain| (chain, Vec::new())).collect();
        for rule in listing.lines().filter_map(Rule::parse) {
            if !rule.target.starts_with(ENGINE_PREFIX) {
                rules.entry(rule.chain).or_default().push(rule);
            }
        }

        let mut names = vec!["INPUT"];
        let mut next = 0;
        while let Some(chain) = names.get(next).copied() {
            for Rule { target, .. } in rules.get(chain).into_iter().flatten() {
                if rules.contains_key(target) && !names.contains(target) {
                    names.push(*target);
                }
            }
            next += 1;
        }
        Self { prefix, names, rules }
    }

    fn rules(&self) -> impl Iterator<Item = &Rule<'a>> {
        self.names.iter().filter_map(|chain| self.rules.get(chain)).flatten()
    }

    /// Returns the name of the copy of `chain`. Names are too short to contain the original.
    fn copy_name(&self, chain: &str, scope: Scope) -> Option<String> {
        let number = self.names.iter().position(|name| *name == chain)?;
        Some(format!("{}{number}{}", self.prefix, if scope == Scope::Kept { "-KEPT" } else { "" }))
    }

    fn is_supported(&self, rule: &Rule<'_>) -> bool {
        let mut targets = PORTABLE_TARGETS.iter().chain(&DROPPING_TARGETS).chain(&self.names);
        let is_portable = rule.target.is_empty() || targets.any(|target| *target == rule.target);
        is_portable && !rule.needs_socket()
    }

    /// Returns the line that copies a supported rule, or `None` if it is outside of `scope`.
    fn copy_rule(&self, rule: &Rule<'_>, scope: Scope) -> Option<String> {
        let names_port = rule.names(&["--dport", "--dports"]) && !is_policy_chain(rule.target);
        let is_zone_default = is_zone_dispatch(rule.chain) && rule.target == "REJECT";
        let names_source = rule.names_source() && !is_zone_default;
        let is_explicit = names_port || (names_source && is_blocklist_zone(rule.target));
        let target_scope = if is_explicit { Scope::All } else { scope };

        let target = if let Some(chain) = self.copy_name(rule.target, target_scope) {
            chain
        } else if !DROPPING_TARGETS.contains(&rule.target) {
            [&[rule.target][..], &rule.target_options].concat().join(" ")
        } else if target_scope == Scope::All || names_source {
            "DROP".to_owned()
        } else {
            return None;
        };
        let chain = self.copy_name(rule.chain, scope)?;
        let words = [&["-A", &chain][..], &rule.matches, &[rule.action, &target]].concat();
        Some(words.join(" ").trim_end().to_owned())
    }
}

fn declared_chain(line: &str) -> Option<&str> {
    line.strip_prefix(':')?.split(' ').next()
}

/// Returns the copy of the `filter` table in `listing`.
pub(super) fn copy(
    names: &InstanceNames,
    variant: Variant,
    listing: &str,
    ports: &Ports,
) -> TableCopy {
    let prefix = Chains::new(names).copy_prefix();
    let (entry, policy) = (format!("{prefix}PORTS"), format!("{prefix}POLICY"));
    let input = InputChains::parse(listing, prefix);
    let has_drop_policy = listing.lines().any(|line| line.starts_with(":INPUT DROP"));
    let may_drop =
        |rule: &Rule<'_>| DROPPING_TARGETS.contains(&rule.target) || rule.target == "NFQUEUE";

    let mut ports = Vec::from_iter(ports);
    ports.retain(|(_, port)| port.address.is_some_and(|address| variant.family.has(address)));
    if ports.is_empty() || !(has_drop_policy || input.rules().any(may_drop)) {
        return TableCopy::default();
    }

    let has_kept = ports.iter().any(|(scope, _)| *scope == Scope::Kept);
    let scopes: &[Scope] = if has_kept { &[Scope::All, Scope::Kept] } else { &[Scope::All] };
    let (supported, ignored): (Vec<_>, Vec<_>) =
        input.rules().partition(|rule| input.is_supported(rule));

    let mut chains = vec![entry.clone(), policy.clone()];
    let mut rules = Vec::new();
    for scope in scopes {
        chains.extend(input.names.iter().filter_map(|chain| input.copy_name(chain, *scope)));
        rules.extend(supported.iter().filter_map(|rule| input.copy_rule(rule, *scope)));
    }

    let first_chain = |scope| input.copy_name("INPUT", scope).unwrap_or_default();
    rules.push(format!("-A {policy} -j {}", first_chain(Scope::All)));
    rules.extend(has_drop_policy.then(|| format!("-A {policy} -j DROP")));

    let local_devices = ["lo".to_owned(), names.veths().replace('*', "+"), names.overlay()];
    rules.extend(local_devices.map(|device| format!("-A {entry} -i {device} -j RETURN")));
    rules.push(format!("-A {entry} -m addrtype ! --dst-type LOCAL -j RETURN"));
    for (scope, port) in ports {
        let address = destination(port).map(|address| format!("-d {address} ")).unwrap_or_default();
        let (protocol, range) = (port.protocol, port.ports.iptables());
        let target = if *scope == Scope::Kept { first_chain(*scope) } else { policy.clone() };
        rules.push(format!(
            "-A {entry} {address}-p {protocol} -m {protocol} --dport {range} -g {target}"
        ));
    }
    // The jump comes last, because an accept in the copy skips the rest of the table.
    rules.push(format!("-A PREROUTING -m conntrack --ctstate NEW -j {entry}"));

    let lines = chains.iter().map(|chain| format!(":{chain} - [0:0]")).chain(rules);
    TableCopy {
        text: lines.map(|line| line + "\n").collect(),
        findings: ignored.iter().map(|rule| ignored_rule(variant.program(), rule.line)).collect(),
    }
}

/// Returns findings for the rules of the `mangle` table that drop input, which no copy has.
pub(super) fn mangle_drops(variant: Variant, mangle: &str) -> Vec<Finding> {
    let source = format!("the mangle table of {}", variant.program());
    let input = InputChains::parse(mangle, String::new());
    let drops = input.rules().filter(|rule| rule.target == "DROP");
    drops.map(|rule| ignored_rule(&source, rule.line)).collect()
}

/// Returns findings for the rules of the `mangle` table that let packets skip the copy.
pub(super) fn bypasses(variant: Variant, mangle: &str, prefix: &str) -> Vec<Finding> {
    let source = format!("the mangle table of {}", variant.program());
    let mut findings = Vec::new();
    let prerouting =
        mangle.lines().filter_map(Rule::parse).filter(|rule| rule.chain == "PREROUTING");
    let earlier = prerouting.take_while(|rule| !rule.target.starts_with(prefix));
    for Rule { line, .. } in earlier.filter(|rule| matches!(rule.target, "ACCEPT" | "RETURN")) {
        findings.push(HostCheck::Firewall.warning(
            format!("clients of published ports skip the input rules through this rule of {source}: {line}"),
            "move the rule to a chain of your own, with the target RETURN",
        ));
    }
    findings
}

/// Returns the lines of a listing that belong to the copy.
pub(super) fn own_lines(mangle: &str, prefix: &str) -> String {
    let is_own = |line: &&str| words(line).iter().any(|word| word.starts_with(prefix));
    mangle.lines().filter(is_own).map(|line| format!("{line}\n")).collect()
}

/// Returns the `iptables-restore` input that replaces the copy in `mangle` with `copy`.
pub(super) fn replacement(mangle: &str, prefix: &str, copy: &str) -> String {
    let old = mangle.lines().filter_map(declared_chain).filter(|chain| chain.starts_with(prefix));
    let is_reused = |chain: &&str| copy.lines().filter_map(declared_chain).any(|new| new == *chain);
    let obsolete: Vec<&str> = old.filter(|chain| !is_reused(chain)).collect();
    let jumps = mangle.lines().filter_map(Rule::parse);
    let jumps = jumps.filter(|rule| rule.chain == "PREROUTING" && rule.target.starts_with(prefix));

    // Declaring an existing chain flushes it.
    let mut text = "*mangle\n".to_owned();
    text.extend(obsolete.iter().map(|chain| format!(":{chain} - [0:0]\n")));
    text += copy;
    text.extend(jumps.map(|rule| format!("{}\n", rule.line.replacen("-A", "-D", 1))));
    text.extend(obsolete.iter().map(|chain| format!("-X {chain}\n")));
    text + "COMMIT\n"
}
