//! Short syntax of `x-shoal-ingress`: `HOST[/PATH]:PORT`, and one route instead of a list.

use std::collections::BTreeSet;

use crate::normalize::Reader;
use crate::syntax_tree::{Node, Value};

/// Expands the value to a list of mappings.
pub(crate) fn routes(reader: &mut Reader<'_>, node: &mut Node) {
    if let Value::Text(_) | Value::Number(_) | Value::Map(_) = node.value {
        let route = std::mem::replace(&mut node.value, Value::Null);
        node.value = Value::List(vec![Node::new(node.location, route)]);
    }
    let Value::List(items) = &mut node.value else { return };
    let mut seen = BTreeSet::new();
    for item in items {
        expand(reader, item);
        // Merging would silently drop the first route, and with it any access rules.
        if item.text_of("host").is_some() && !seen.insert(route_key(item)) {
            reader.error(item.location, format!("route {} is defined twice", route_key(item)));
        }
    }
}

fn expand(reader: &mut Reader<'_>, item: &mut Node) {
    let Some(text) = item.as_text() else { return };
    let parts = text.split_once(':').filter(|(_, port)| port.parse::<u32>().is_ok());
    let Some((address, port)) = parts else {
        let expected = "HOST[/PATH]:CONTAINER_PORT, such as shop.example.com:8000";
        reader.error(item.location, format!("invalid route {text:?}: expected {expected}"));
        item.value = Value::Invalid;
        return;
    };
    let (host, path) = address.split_at(address.find('/').unwrap_or(address.len()));
    let fields = [("host", host), ("path", path), ("port", port)].into_iter();
    let fields = fields.filter(|(_, value)| !value.is_empty());
    let fields = fields.map(|(name, value)| (name.to_owned(), Value::text(value)));
    item.value = Node::map(item.location, fields).value;
}

/// Returns the identity of a route in a merge: its host and path.
pub(crate) fn route_key(route: &Node) -> String {
    let field = |name| route.text_of(name).unwrap_or_default();
    field("host").to_ascii_lowercase() + field("path").trim_end_matches('/')
}

/// Expands a rate limit of the form `REQUESTS/PERIOD`, such as `100/m` or `5/10s`.
pub(crate) fn rate_limit(reader: &mut Reader<'_>, node: &mut Node) {
    let Some(text) = node.as_text() else { return };
    let Some((requests, period)) = text.split_once('/') else {
        let expected = "REQUESTS/PERIOD, such as 10/s, 100/m or 5/10m";
        reader.error(node.location, format!("invalid rate limit {text:?}: expected {expected}"));
        node.value = Value::Invalid;
        return;
    };
    let period = match period {
        "s" | "sec" | "second" => "1s",
        "m" | "min" | "minute" => "1m",
        "h" | "hour" => "1h",
        period => period,
    };
    let fields = [("requests", requests), ("period", period)].into_iter();
    let fields = fields.map(|(name, value)| (name.to_owned(), Value::text(value)));
    node.value = Node::map(node.location, fields).value;
}

/// Explains the values with which other proxies turn certificate verification off.
pub(crate) fn backend_tls(reader: &mut Reader<'_>, node: &mut Node) {
    if let Value::Text(text) = &node.value
        && ["insecure", "verif"].into_iter().any(|word| text.contains(word))
    {
        reader.error(node.location, "to accept any certificate, use {verify: false}");
        node.value = Value::Invalid;
    }
}
