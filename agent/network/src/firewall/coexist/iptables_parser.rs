//! Parses one table from the output of `iptables-save`.

use super::ruleset::{Condition, ENGINE_PREFIX, Field, Rule, Ruleset, Verdict};

/// Match modules that have no effect other than that of their options.
const KNOWN_MODULES: [&str; 10] = [
    "addrtype",
    "comment",
    "conntrack",
    "iprange",
    "multiport",
    "sctp",
    "set",
    "state",
    "tcp",
    "udp",
];

pub(super) fn parse(listing: &str) -> Ruleset {
    let mut ruleset = Ruleset::default();
    for line in listing.lines() {
        match &words(line)[..] {
            ["-A", chain, words @ ..] => {
                // What the engine refuses, such as a port without tasks, is not the operator's rule.
                let is_engines = chain.starts_with(ENGINE_PREFIX);
                let rule = rule(words).filter(|rule| !is_engines || rule.verdict != Verdict::Drop);
                ruleset.0.entry((*chain).to_owned()).or_default().rules.extend(rule);
            }
            [chain, policy, ..] if chain.starts_with(':') => {
                let chain = ruleset.0.entry(chain[1..].to_owned()).or_default();
                chain.has_drop_policy = *policy == "DROP";
            }
            _ => {}
        }
    }
    ruleset
}

/// Splits a line at the spaces outside of quotes.
pub(super) fn words(line: &str) -> Vec<&str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let is_separator = |character: char| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        character == ' ' && !is_quoted
    };
    line.split(is_separator).filter(|word| !word.is_empty()).collect()
}

/// Parses a rule. Returns `None` if it has no target.
fn rule(words: &[&str]) -> Option<Rule> {
    let mut words = words.iter().copied().peekable();
    let mut conditions = Vec::new();

    loop {
        let is_negated = words.next_if_eq(&"!").is_some();
        let option = words.next()?;
        let value = words.next_if(|word| !word.starts_with(['-', '!'])).unwrap_or_default();
        let (field, value) = match option {
            "-j" | "-g" => return Some(Rule { conditions, verdict: verdict(option, value) }),
            "-m" if KNOWN_MODULES.contains(&value) => continue,
            "--comment" => continue,
            // Only input chains are evaluated, whose packets have a local destination.
            "--dst-type" if value == "LOCAL" && !is_negated => continue,
            // This is `--syn`, which the first packet of a connection always matches.
            "--tcp-flags" if !is_negated && words.next_if_eq(&"SYN").is_some() => continue,
            "--tcp-flags" | "--rt-type" => (Field::Anomaly, String::new()),
            "-f" if !is_negated => (Field::Anomaly, String::new()),
            "--dst-type" if is_negated == (value == "LOCAL") => (Field::Anomaly, String::new()),
            // The members of a set or a range are unknown, but the rule names sources.
            "--match-set" if words.next_if(|flags| flags.starts_with("src")).is_some() => {
                (Field::Source, format!("@{value}"))
            }
            "--src-range" => (Field::Source, value.to_owned()),
            "-i" => (Field::InputDevice, value.replace('+', "*")),
            "-o" => (Field::OutputDevice, value.replace('+', "*")),
            "-s" => (Field::Source, value.to_owned()),
            "-d" => (Field::Destination, value.to_owned()),
            "-p" => (Field::Protocol, value.to_owned()),
            "--dport" | "--dports" => (Field::Port, value.replace(':', "-")),
            "--ctstate" | "--state" => (Field::State, value.to_lowercase()),
            _ => (Field::Unknown, String::new()),
        };

        let values = value.split(',').map(str::to_owned).collect();
        conditions.push(Condition { field, values, is_negated });
    }
}

fn verdict(option: &str, target: &str) -> Verdict {
    match target {
        "ACCEPT" | "NFQUEUE" | "SYNPROXY" => Verdict::Accept,
        "DROP" | "REJECT" => Verdict::Drop,
        "RETURN" => Verdict::Return,
        chain if option == "-g" => Verdict::Goto(chain.to_owned()),
        // Targets such as LOG act like an empty chain.
        chain => Verdict::Jump(chain.to_owned()),
    }
}
