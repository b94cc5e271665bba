//! Parses the listings of `nft`. The JSON format is described in libnftables-json(5).

use serde_json::Value;

use super::ruleset::{Condition, Field, Rule, Ruleset, Verdict};

/// Maximum size of a verdict map that is evaluated. Each element becomes a rule.
const MAX_MAP_ELEMENTS: usize = 1024;

/// A chain that is attached to a netfilter hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BaseChain {
    pub(super) family: String,
    pub(super) table: String,
    pub(super) name: String,
    pub(super) hook: String,
}

/// Parses the base chains of the type `filter` from the output of `nft list chains`.
pub(super) fn base_chains(listing: &str) -> Vec<BaseChain> {
    let mut found = Vec::new();
    let mut table = ("", "");
    let mut name = "";

    for line in listing.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["table", family, of, ..] => table = (family, of),
            ["chain", of, ..] => name = of,
            ["type", "filter", "hook", hook, ..] => found.push(BaseChain {
                family: table.0.to_owned(),
                table: table.1.to_owned(),
                name: name.to_owned(),
                hook: hook.to_owned(),
            }),
            _ => {}
        }
    }
    found
}

/// Parses a table in JSON. An invalid listing or a dormant table yields no rules.
pub(super) fn parse(listing: &str) -> Ruleset {
    let listing: Value = serde_json::from_str(listing).unwrap_or_default();
    let mut ruleset = Ruleset::default();
    for item in items(&listing["nftables"]) {
        if items(&item["table"]["flags"]).iter().any(|flag| flag == "dormant") {
            break;
        } else if let Some(name) = item["chain"]["name"].as_str() {
            let chain = ruleset.0.entry(name.to_owned()).or_default();
            chain.has_drop_policy = item["chain"]["policy"] == "drop";
        } else if let Some(name) = item["rule"]["chain"].as_str() {
            let chain = ruleset.0.entry(name.to_owned()).or_default();
            chain.rules.extend(rules(items(&item["rule"]["expr"])));
        }
    }
    ruleset
}

/// Returns the kind and the name of each set of ports and each verdict map in a table's listing.
pub(super) fn inlined_objects(listing: &str) -> Vec<(&'static str, String)> {
    let listing: Value = serde_json::from_str(listing).unwrap_or_default();
    let object = |item: &Value| {
        let kind = if item["set"]["type"] == "inet_service" {
            "set"
        } else if item["map"]["map"] == "verdict" {
            "map"
        } else {
            return None;
        };
        Some((kind, item[kind]["name"].as_str()?.to_owned()))
    };
    items(&listing["nftables"]).iter().filter_map(object).collect()
}

/// Replaces the references to a named set or map in a table's listing with its elements. Returns
/// `None` if they are unknown or too many.
pub(super) fn inline(listing: &str, object_listing: &str) -> Option<String> {
    let object_listing: Value = serde_json::from_str(object_listing).ok()?;
    let mut objects = items(&object_listing["nftables"]).iter();
    let object = objects.find_map(|item| item.get("set").or(item.get("map")))?;
    if object.get("map").is_some() && items(&object["elem"]).len() > MAX_MAP_ELEMENTS {
        return None;
    }

    let elements = object.get("elem").map_or_else(|| "[]".to_owned(), Value::to_string);
    let reference = format!("\"@{}\"", object["name"].as_str()?);
    Some(listing.replace(&reference, &format!("{{\"set\": {elements}}}")))
}

/// Returns the elements of an array or an anonymous set, or else the value itself.
fn items(value: &Value) -> &[Value] {
    let value = value.get("set").unwrap_or(value);
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Converts the statements of a rule. A verdict map becomes one rule per element.
fn rules(statements: &[Value]) -> Vec<Rule> {
    let mut conditions = Vec::new();
    for statement in statements {
        if let Some(verdict) = verdict(statement) {
            return vec![Rule { conditions, verdict }];
        } else if let Some(map) = statement.get("vmap") {
            let rule = |element: &Value| Rule {
                conditions: [conditions.clone(), compare(&map["key"], "==", &element[0])].concat(),
                verdict: verdict(&element[1]).unwrap_or(Verdict::Unknown),
            };
            let mut elements = Vec::from_iter(items(&map["data"]));
            elements.sort_by_key(|element| element[0] == "*");
            return elements.into_iter().map(rule).collect();
        } else if let Some(test) = statement.get("match") {
            let operator = test["op"].as_str().unwrap_or_default();
            conditions.extend(compare(&test["left"], operator, &test["right"]));
        } else if statement.get("counter").or(statement.get("log")).is_none() {
            // Any other statement counts as an unknown condition.
            conditions.push(Condition::default());
        }
    }
    Vec::new()
}

fn verdict(statement: &Value) -> Option<Verdict> {
    let (name, argument) = statement.as_object()?.iter().next()?;
    let target = || argument["target"].as_str().map(str::to_owned);
    match name.as_str() {
        "accept" | "queue" | "synproxy" => Some(Verdict::Accept),
        "drop" | "reject" => Some(Verdict::Drop),
        "return" => Some(Verdict::Return),
        // This acts like a jump to an empty chain.
        "continue" => Some(Verdict::Jump(String::new())),
        "jump" => target().map(Verdict::Jump),
        "goto" => target().map(Verdict::Goto),
        _ => None,
    }
}

/// Converts a comparison, and adds the family or protocol that a header field implies.
fn compare(left: &Value, operator: &str, right: &Value) -> Vec<Condition> {
    // The first packet of a TCP connection always matches `tcp flags syn`, with or without a mask.
    let unmasked = &left.get("&").map_or(left, |operands| &operands[0])["payload"];
    let is_tcp_flags = unmasked["protocol"] == "tcp" && unmasked["field"] == "flags";
    let tcp =
        Condition { field: Field::Protocol, values: vec!["tcp".to_owned()], is_negated: false };
    if is_tcp_flags && matches!(operator, "==" | "in") && right.as_str() == Some("syn") {
        return vec![tcp];
    }

    let is_fragment = unmasked["field"] == "frag-off" || left.get("exthdr").is_some();
    let anomaly = Condition { field: Field::Anomaly, ..Condition::default() };
    if is_tcp_flags {
        return vec![tcp, anomaly];
    } else if is_fragment {
        return vec![anomaly];
    }

    let header = left["payload"]["protocol"].as_str().unwrap_or_default();
    let keys = [&left["meta"]["key"], &left["ct"]["key"], &left["payload"]["field"]];
    let field = match (header, keys.into_iter().find_map(Value::as_str).unwrap_or_default()) {
        ("", "nfproto") => Field::Family,
        ("", "iif" | "iifname") => Field::InputDevice,
        ("", "oif" | "oifname") => Field::OutputDevice,
        ("", "state" | "status") => Field::State,
        ("", "l4proto") | ("ip", "protocol") | ("ip6", "nexthdr") => Field::Protocol,
        ("ip" | "ip6", "saddr") => Field::Source,
        ("ip" | "ip6", "daddr") => Field::Destination,
        (_, "dport") => Field::Port,
        _ if items(&left["fib"]["flags"]).iter().any(|flag| flag == "iif") => Field::ReversePath,
        _ => Field::Unknown,
    };

    let values: Option<Vec<String>> = items(right).iter().map(text).collect();
    // The members of a named set are unknown, but the rule names sources.
    let source_set = right.as_str().filter(|_| field == Field::Source);
    let values = values.or_else(|| Some(vec![source_set?.to_owned()]));
    let values = values.filter(|_| matches!(operator, "==" | "in" | "!="));
    let stated = values.map(|values| Condition { field, values, is_negated: operator == "!=" });

    let (field, value) = match header {
        "" | "th" | "ether" | "vlan" => return vec![stated.unwrap_or_default()],
        "ip" => (Field::Family, "ipv4"),
        "ip6" => (Field::Family, "ipv6"),
        protocol => (Field::Protocol, protocol),
    };
    let implied = Condition { field, values: vec![value.to_owned()], is_negated: false };
    vec![implied, stated.unwrap_or_default()]
}

/// Formats a constant. Returns `None` for anything else, such as a named set.
fn text(value: &Value) -> Option<String> {
    if let Some(prefix) = value.get("prefix") {
        return Some(format!("{}/{}", text(&prefix["addr"])?, prefix["len"]));
    }
    if let Some(range) = value.get("range") {
        return Some(format!("{}-{}", text(&range[0])?, text(&range[1])?));
    }
    match value {
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::String(text) if !text.starts_with('@') => Some(text.clone()),
        _ => None,
    }
}
