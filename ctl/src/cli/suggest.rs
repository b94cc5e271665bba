//! Suggests similar names when an object is not found, or the command for its real kind.

use std::ffi::OsString;

use clap::{Command, CommandFactory};
use shoal_proto::StatusExt;
use shoal_proto::text::suggest;
use shoal_proto::v1::{ErrorReason, ListServicesRequest};
use tonic::Status;

use super::completion::list_names;
use super::unsupported;
use crate::client::Client;
use crate::command::Cli;

/// Maximum number of suggestions.
pub(crate) const MAX_SUGGESTIONS: usize = 3;

/// Returns a hint such as `did you mean shop_app?` if `status` reports a missing object.
pub(crate) async fn hint(client: &mut Client, status: &Status) -> Option<String> {
    let missing = status.error_info().filter(|info| info.reason == ErrorReason::NotFound)?;
    let (kind, name) = (missing.kind.as_str(), missing.name.as_str());
    if let Some(hint) = other_kind_hint(client, kind, name).await {
        return Some(hint);
    }

    let mut known = list_names(client, &kind.to_uppercase()).await.ok()?;
    if kind == "container" {
        // Containers can also be addressed by service name.
        let services = client.list(ListServicesRequest::default()).await;
        let services = services.unwrap_or_default();
        let service = services.into_iter().map(|summary| summary.service.unwrap_or_default());
        known.extend(service.map(|service| service.spec.unwrap_or_default().name));
    }
    let near = similar_names(name, known);
    (!near.is_empty()).then(|| format!("did you mean {}?", near.join(", ")))
}

/// Returns the command to use if `name` is a stack or a service, and not of the expected `kind`.
async fn other_kind_hint(client: &mut Client, kind: &str, name: &str) -> Option<String> {
    let words: Vec<OsString> = std::env::args_os().collect();
    let command = unsupported::command(&words);
    let verb = command.rsplit(' ').next()?;
    let other_kinds: &[&str] = match (kind, verb) {
        ("container", _) => &["stack", "service"],
        ("service", _) | ("volume", "backup" | "restore") => &["stack"],
        ("stack", _) => &["service"],
        _ => return None,
    };

    for other in other_kinds {
        let names = list_names(client, &other.to_uppercase()).await.ok()?;
        if !names.iter().any(|known| known == name) {
            continue;
        }
        return Some(match counterpart(&Cli::command(), other, verb) {
            Some(verb) => format!("{name} is a {other}; use \"ctl {other} {verb} {name}\""),
            None if *other == "stack" => {
                format!(
                    "{name} is a stack; name one of its services, which \"ctl stack services {name}\" lists"
                )
            }
            None => format!("{name} is a service; see \"ctl service ps {name}\""),
        });
    }
    None
}

/// Returns the subcommand of `group` that does what `verb` does for another kind of object.
fn counterpart<'a>(root: &Command, group: &str, verb: &'a str) -> Option<&'a str> {
    let verb = match verb {
        "kill" | "pause" => "stop",
        "unpause" => "start",
        "top" => "ps",
        // These commands only refer to the missing object.
        "create" | "run" => return None,
        verb => verb,
    };
    root.find_subcommand(group)?.find_subcommand(verb).map(|_| verb)
}

/// Returns the known names whose last component is `name`, or else those within a small edit
/// distance.
fn similar_names(name: &str, mut known: Vec<String>) -> Vec<String> {
    known.sort();
    known.dedup();
    known.retain(|candidate| candidate != name);
    let is_last = |candidate: &&String| {
        let rest = candidate.strip_suffix(name);
        rest.is_some_and(|rest| rest.ends_with(['_', '-', '.', '/']))
    };
    let mut found: Vec<String> = known.iter().filter(is_last).cloned().collect();
    if found.is_empty() {
        let max_distance = if name.chars().count() > 4 { 2 } else { 1 };
        let is_near = |candidate: &String| suggest::edit_distance(name, candidate) <= max_distance;
        found = known.into_iter().filter(is_near).collect();
    }
    found.truncate(MAX_SUGGESTIONS);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_command_has_a_counterpart_for_stacks() {
        let root = Cli::command();
        for (verb, expected) in [
            ("logs", Some("logs")),
            ("restart", Some("restart")),
            ("kill", Some("stop")),
            ("exec", None),
        ] {
            assert_eq!(counterpart(&root, "stack", verb), expected, "{verb}");
        }
    }

    #[test]
    fn suggests_by_suffix_or_edit_distance() {
        let known = ["shop_app", "shop_web", "blog_app", "db"].map(str::to_owned).to_vec();
        assert_eq!(similar_names("app", known.clone()), ["blog_app", "shop_app"]);
        assert_eq!(similar_names("shop_wbe", known.clone()), ["shop_web"]);
        assert_eq!(similar_names("dc", known.clone()), ["db"]);
        assert_eq!(similar_names("bd", known.clone()), ["db"]);
        assert!(similar_names("mail", known).is_empty());
    }
}
