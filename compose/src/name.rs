//! Validates and derives names. As in Docker Compose, a project name consists of lowercase letters,
//! digits, `-` and `_`, and starts with a letter or digit.

use crate::LoadOptions;
use crate::diagnostic::Log;
use crate::interpolate::substitute;
use crate::syntax_tree::{Node, SourceLocation};
use crate::value_error::ValueError;

/// Maximum length of a project name, which prefixes all resource names.
const MAX_PROJECT_NAME_LEN: usize = 128;

/// Derives a project name from a directory name by lowercasing it and dropping invalid characters.
/// The result may be empty.
#[must_use]
pub fn normalize_project_name(text: &str) -> String {
    let lower = text.to_lowercase();
    let kept: String =
        lower.chars().filter(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_')).collect();
    kept.trim_start_matches(['-', '_']).to_owned()
}

/// Returns whether `text` is a valid service, network or volume key in the Compose Specification.
pub(crate) fn is_valid_key(text: &str) -> bool {
    !text.is_empty()
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
}

/// Validates a container name: up to 128 ASCII letters, digits or `_.-`, starting with a letter or
/// digit.
pub(crate) fn check_container_name(text: &str) -> Result<(), ValueError> {
    let is_plain = |c: char| c.is_ascii_alphanumeric();
    let is_inner = |c: char| is_plain(c) || matches!(c, '_' | '.' | '-');
    match text.starts_with(is_plain) && text.chars().all(is_inner) && text.len() <= 128 {
        true => Ok(()),
        false => Err(ValueError::invalid(
            "container name",
            text,
            "up to 128 letters, digits, _, . and -, starting with a letter or digit",
        )),
    }
}

/// Determines the project name from, in order: the explicit option, `COMPOSE_PROJECT_NAME`, the
/// last `name:` in the files, and the directory name. The first two must be valid; the others are
/// normalized.
///
/// See the Compose Specification, "Version and name top-level elements", and the Docker docs,
/// "Specify a project name".
pub(crate) fn project_name(
    documents: &[Node],
    options: &LoadOptions<'_>,
    log: &mut Log,
) -> Option<String> {
    let place = documents.first().map_or(SourceLocation::default(), |document| document.location);
    let variable = options.environment.get("COMPOSE_PROJECT_NAME").filter(|name| !name.is_empty());
    if let Some(name) = options.project_name.or(variable.map(String::as_str)) {
        if !name.is_empty() && normalize_project_name(name) == name {
            return check_length(name, place, log);
        }
        let origin = if options.project_name.is_none() { " in COMPOSE_PROJECT_NAME" } else { "" };
        let rule =
            "expected lowercase letters, digits, '-' and '_', starting with a letter or digit";
        log.error(place, format!("invalid stack name {name:?}{origin}: {rule}"));
        return None;
    }
    let lookup = |name: &str| options.environment.get(name).cloned();
    let own = documents.iter().rev().filter_map(|document| document.text_of("name"));
    let own = own.filter_map(|name| substitute(name, &lookup, &mut Vec::new()).ok());
    let mut names = own.chain([options.default_name.to_owned()]);
    let name = names.find_map(|name| {
        Some(normalize_project_name(&name)).filter(|normalized| !normalized.is_empty())
    });
    if name.is_none() {
        let rule = match options.default_name {
            "" => "the stack has no name; specify one, or add a top-level \"name:\"",
            _ => "cannot derive a stack name from the directory name; specify one explicitly",
        };
        log.error(place, rule);
    }
    check_length(&name?, place, log)
}

fn check_length(name: &str, place: SourceLocation, log: &mut Log) -> Option<String> {
    if name.len() > MAX_PROJECT_NAME_LEN {
        let rule = format!(
            "the stack name is {} characters long; the maximum is {MAX_PROJECT_NAME_LEN}",
            name.len()
        );
        log.error(place, rule);
        return None;
    }
    Some(name.to_owned())
}
