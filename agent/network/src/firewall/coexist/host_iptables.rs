//! Computes the accept rules that the engine adds to the host's iptables chains, as a diff against
//! `iptables-save` output.

use std::collections::BTreeMap;

use shoal_proto::net::NODE_SUBNET;

use crate::firewall::iptables::Chains;
use crate::model::name::InstanceNames;

/// An engine-owned chain and the built-in `filter` chain that jumps to it.
#[derive(Debug, Clone)]
pub(super) struct AcceptChain {
    hook: &'static str,
    chain: String,
    rules: Vec<String>,
}

/// Returns the chains to add. They have the same names as the iptables driver's chains, so that
/// either can take over chains left by the other.
pub(super) fn accept_chains(names: &InstanceNames, mirror_ports: &[u16]) -> Vec<AcceptChain> {
    let chains = Chains::new(names);
    let veths = names.veths().replace('*', "+");
    let anchor = names.anchor();
    let overlay = names.overlay();

    let passing =
        ["-i", "-o"].into_iter().flat_map(|direction| [(direction, &veths), (direction, &overlay)]);
    let passing = passing.chain([("-o", &anchor)]);
    let dns_match = "-m conntrack --ctstate DNAT --ctorigdstport 53";
    let dns_rules = ["udp", "tcp"]
        .into_iter()
        .map(|protocol| format!("-i {veths} -p {protocol} {dns_match} -j ACCEPT"));
    let mirror_rules = mirror_ports.iter().map(|port| {
        format!("-d {NODE_SUBNET} -i {overlay} -p tcp -m tcp --dport {port} -j ACCEPT")
    });

    vec![
        AcceptChain {
            hook: "FORWARD",
            chain: chains.named("FORWARD"),
            rules: passing
                .map(|(direction, device)| format!("{direction} {device} -j ACCEPT"))
                .collect(),
        },
        // Containers send DNS queries to port 53 of their gateway, which is redirected to the
        // node's DNS server.
        AcceptChain {
            hook: "INPUT",
            chain: chains.named("INPUT"),
            rules: dns_rules.chain(mirror_rules).collect(),
        },
    ]
}

/// Returns the `iptables-restore` input that installs the chains, or removes them if they are not
/// needed. Returns an empty string if nothing has to change.
pub(super) fn change(additions: &[AcceptChain], found: &str, is_wanted: bool) -> String {
    let filter = Filter::parse(found);
    let lines: String =
        additions.iter().map(|addition| filter.change(addition, is_wanted)).collect();
    if lines.is_empty() { lines } else { format!("*filter\n{lines}COMMIT\n") }
}

/// The host's parsed `filter` table.
#[derive(Debug, Default)]
struct Filter<'a> {
    /// Default policy of each chain.
    policies: BTreeMap<&'a str, &'a str>,
    rules: BTreeMap<&'a str, Vec<&'a str>>,
}

impl<'a> Filter<'a> {
    fn parse(text: &'a str) -> Self {
        let mut filter = Self::default();
        let mut is_filter = false;

        for line in text.lines().map(str::trim_end) {
            if let Some(table) = line.strip_prefix('*') {
                is_filter = table == "filter";
            }
            if !is_filter {
                continue;
            }

            if let Some((chain, rest)) =
                line.strip_prefix(':').and_then(|line| line.split_once(' '))
            {
                filter.policies.insert(chain, rest.split(' ').next().unwrap_or_default());
            }
            if let Some(rest) = line.strip_prefix("-A ") {
                // A rule can be empty, in which case it only counts packets.
                let (chain, rule) = rest.split_once(' ').unwrap_or((rest, ""));
                filter.rules.entry(chain).or_default().push(rule);
            }
        }
        filter
    }

    fn rules(&self, chain: &str) -> &[&'a str] {
        self.rules.get(chain).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the commands that reconcile one chain. Most rules are only counted, because
    /// `iptables-save` normalizes them. Rules with a mirror's port are compared.
    fn change(&self, addition: &AcceptChain, is_wanted: bool) -> String {
        let AcceptChain { hook, chain, rules } = addition;
        let jump = format!("-j {chain}");
        let existing = self.rules(hook);
        let jumps = existing.iter().filter(|rule| **rule == jump).count();
        let exists = self.policies.contains_key(chain.as_str());
        let refusal = existing.iter().position(|rule| rejects_all(rule));
        let is_refused = refusal.is_some() || self.policies.get(hook) == Some(&"DROP");

        let delete_jumps = format!("-D {hook} {jump}\n").repeat(jumps);
        let is_needed = is_wanted && is_refused;
        if !is_needed {
            let delete_chain =
                if exists { format!("-F {chain}\n-X {chain}\n") } else { String::new() };
            return delete_jumps + &delete_chain;
        }

        let before_refusal = &existing[..refusal.unwrap_or(existing.len())];
        let is_reached = before_refusal.iter().any(|rule| **rule == jump);
        let mut with_port = rules.iter().filter(|rule| rule.contains(" --dport "));
        let is_current = self.rules(chain).len() == rules.len()
            && with_port.all(|rule| self.rules(chain).contains(&rule.as_str()));
        if exists && is_current && jumps == 1 && is_reached {
            return String::new();
        }

        // Declaring an existing chain flushes it.
        let mut text = format!(":{chain} - [0:0]\n");
        text.extend(rules.iter().map(|rule| format!("-A {chain} {rule}\n")));
        text.push_str(&delete_jumps);
        text.push_str(&match refusal {
            None => format!("-A {hook} {jump}\n"),
            Some(_) => {
                let position = before_refusal.iter().filter(|rule| **rule != jump).count() + 1;
                format!("-I {hook} {position} {jump}\n")
            }
        });
        text
    }
}

/// Returns whether the rule unconditionally drops or rejects packets.
fn rejects_all(rule: &str) -> bool {
    rule == "-j DROP" || rule == "-j REJECT" || rule.starts_with("-j REJECT --reject-with ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCKER: &str = "*nat\n:PREROUTING ACCEPT [0:0]\nCOMMIT\n*filter\n:INPUT ACCEPT [0:0]\n\
        :FORWARD DROP [5:300]\n:OUTPUT ACCEPT [0:0]\n:DOCKER-USER - [0:0]\n-A FORWARD -j DOCKER-USER\n\
        -A FORWARD -i docker0 -j ACCEPT\nCOMMIT\n";
    const OWN: &str = ":SHOAL-FORWARD - [0:0]\n-A SHOAL-FORWARD -i sh00+ -j ACCEPT\n\
        -A SHOAL-FORWARD -i shoalvx-00 -j ACCEPT\n-A SHOAL-FORWARD -o sh00+ -j ACCEPT\n\
        -A SHOAL-FORWARD -o shoalvx-00 -j ACCEPT\n-A SHOAL-FORWARD -o shoal-00 -j ACCEPT\n";

    fn change_of(found: &str, is_wanted: bool) -> String {
        change(&accept_chains(&InstanceNames::new(""), &[]), found, is_wanted)
    }

    /// Returns Docker's ruleset with the given engine rules and jumps inserted.
    fn with_own(own: &str, jumps: &str) -> String {
        let added = DOCKER.replace(":DOCKER-USER", &format!("{own}:DOCKER-USER"));
        added.replace("docker0 -j ACCEPT\n", &format!("docker0 -j ACCEPT\n{jumps}"))
    }

    #[test]
    fn appends_jump_when_policy_is_drop() {
        let expected = format!("*filter\n{OWN}-A FORWARD -j SHOAL-FORWARD\nCOMMIT\n");
        assert_eq!(change_of(DOCKER, true), expected);
        assert_eq!(change_of(&with_own(OWN, "-A FORWARD -j SHOAL-FORWARD\n"), true), "");
    }

    #[test]
    fn inserts_jump_before_catch_all_reject() {
        let found = "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD ACCEPT [0:0]\n-A INPUT -i lo -j ACCEPT\n\
            -A INPUT\n-A INPUT -j REJECT --reject-with icmp-host-prohibited\n-A FORWARD -j DROP\nCOMMIT\n";
        let change = change_of(found, true);
        assert!(change.contains("\n-I INPUT 3 -j SHOAL-INPUT\n"), "{change}");
        assert!(change.contains("\n-I FORWARD 1 -j SHOAL-FORWARD\n"), "{change}");
        let dns = " -i sh00+ -p udp -m conntrack --ctstate DNAT --ctorigdstport 53 -j ACCEPT\n";
        assert!(change.contains(dns), "{change}");
        // A jump after the catch-all rule is unreachable.
        let late = found
            .replace("-A FORWARD -j DROP\n", "-A FORWARD -j DROP\n-A FORWARD -j SHOAL-FORWARD\n");
        let moved = "-D FORWARD -j SHOAL-FORWARD\n-I FORWARD 1 -j SHOAL-FORWARD\n";
        assert!(change_of(&late, true).contains(moved));
    }

    #[test]
    fn repairs_missing_or_duplicate_rules() {
        let jump = "-A FORWARD -j SHOAL-FORWARD\n";
        let first = OWN.lines().next().unwrap().to_owned() + "\n";
        for damaged in [with_own(OWN, ""), with_own(&first, jump), with_own(OWN, &jump.repeat(2))] {
            let change = change_of(&damaged, true);
            assert!(change.starts_with(&format!("*filter\n{OWN}")), "{change}");
            let removed = change.matches("-D FORWARD -j SHOAL-FORWARD\n").count();
            assert_eq!(removed, damaged.matches(jump).count(), "{change}");
            assert!(change.ends_with("-A FORWARD -j SHOAL-FORWARD\nCOMMIT\n"), "{change}");
        }
    }

    #[test]
    fn removes_chains_when_not_needed() {
        let whole = with_own(OWN, "-A FORWARD -j SHOAL-FORWARD\n");
        let delete_chain =
            "*filter\n-D FORWARD -j SHOAL-FORWARD\n-F SHOAL-FORWARD\n-X SHOAL-FORWARD\nCOMMIT\n";
        assert_eq!(change_of(&whole, false), delete_chain);
        assert_eq!(change_of(&whole.replace("FORWARD DROP", "FORWARD ACCEPT"), true), delete_chain);
        assert_eq!(change_of(DOCKER, false), "");
        assert_eq!(change_of(&DOCKER.replace("FORWARD DROP", "FORWARD ACCEPT"), true), "");
        assert_eq!(change_of("", true), "");
    }
}
