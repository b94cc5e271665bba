//! Keeps a template from publishing ports by accident.
//!
//! In Dokploy's templates, `ports: [3000]` only documents a port. Shoal would publish it on every
//! node, past HTTPS and the route's `allow` rule.

use std::collections::BTreeMap;

use super::TemplateError;
use super::document::{insert, literal, resolve};
use crate::syntax_tree::{Map, Node, Value};

/// Moves the ports of `service` to `expose` if they have no fixed host port, or are in `routed`.
pub(super) fn restrict(
    service: &mut Map,
    routed: &[u16],
    env: &BTreeMap<String, String>,
) -> Result<(), TemplateError> {
    let Some(ports) = service.shift_remove("ports") else { return Ok(()) };
    let mut exposed = service.get("expose").map(Node::as_list).unwrap_or_default().to_vec();
    let mut published = Vec::new();

    for port in ports.as_list() {
        let (host, target) = host_and_target(port, env)?;
        let target = target.trim_end_matches("/tcp");
        if target.is_empty() || target.starts_with('/') {
            continue;
        }

        let is_fixed = !host.trim_start_matches('0').is_empty();
        let is_routed = target.parse::<u16>().is_ok_and(|number| routed.contains(&number));
        if is_fixed && !is_routed {
            published.push(port.clone());
        } else if exposed.iter().all(|known| known.as_text() != Some(target)) {
            exposed.push(Node::new(port.location, literal(target)));
        }
    }

    for (key, items) in [("ports", published), ("expose", exposed)] {
        if !items.is_empty() {
            insert(service, key, Value::List(items));
        }
    }
    Ok(())
}

/// Returns the host port of an entry, which may be empty, and its `CONTAINER_PORT[/PROTOCOL]`.
fn host_and_target(
    port: &Node,
    env: &BTreeMap<String, String>,
) -> Result<(String, String), TemplateError> {
    if let Some(text) = port.as_text() {
        let resolved = resolve(text, env)?;
        let mut parts = resolved.rsplit(':');
        let target = parts.next().unwrap_or_default().to_owned();
        return Ok((parts.next().unwrap_or_default().to_owned(), target));
    }

    let field = |name: &str, default: &str| resolve(port.text_of(name).unwrap_or(default), env);
    let target = format!("{}/{}", field("target", "")?, field("protocol", "tcp")?);
    Ok((field("published", "")?, target))
}
