//! Expands the short mount syntax, `[SOURCE:]TARGET[:OPTIONS]`, and resolves mount paths.

use crate::normalize::Reader;
use crate::path;
use crate::syntax_tree::{Map, Node, Origin, SourceLocation, Value};

/// An invalid volume in the short syntax.
#[derive(Debug, thiserror::Error)]
enum VolumeSyntaxError {
    #[error("{0:?} is invalid: expected [SOURCE:]TARGET[:OPTIONS]")]
    Malformed(String),
}

/// Expands a service's mount to long syntax and makes a bind source absolute.
pub(crate) fn volume(reader: &mut Reader<'_>, node: &mut Node) {
    if let Value::Text(text) = &node.value {
        let mut ignore = |option: &str| {
            let rule = "is ignored, as in Docker Compose; only \"ro\" makes a mount read-only";
            reader.log.warn_at(
                node.location,
                &reader.path,
                &format!("unknown option {option:?} {rule}"),
            );
        };
        match parse_short(text, &mut ignore) {
            Ok(entries) => node.value = Node::map(node.location, entries).value,
            Err(rule) => {
                reader.error(node.location, rule);
                node.value = Value::Invalid;
            }
        }
    }

    let place = node.location;
    let Value::Map(entries) = &mut node.value else { return };
    if let Some(Value::Text(target)) = entries.get_mut("target").map(|target| &mut target.value)
        && target.starts_with('/')
    {
        *target = path::clean(target);
    }
    if entries.get("type").and_then(Node::as_text) == Some("bind") {
        resolve_bind_source(reader, place, entries);
    }
}

fn resolve_bind_source(reader: &mut Reader<'_>, place: SourceLocation, entries: &mut Map) {
    match entries.get_mut("source") {
        Some(node) => {
            let Value::Text(text) = &node.value else { return };
            match reader.absolute(text) {
                Ok(path) => {
                    if path != *text || path::is_within(&path, reader.dir) {
                        node.origin = Origin::Project;
                    }
                    node.value = Value::Text(path);
                }
                Err(rule) => reader.error(place, rule),
            }
        }
        None => reader.with_key("source", |reader| {
            reader.error(place, "is missing; a bind mount needs a host path");
        }),
    }
}

/// Returns whether a mount source is a host path rather than a volume name.
fn is_path(source: &str) -> bool {
    source.starts_with(['/', '.', '~']) || path::is_windows(source)
}

/// Returns the length of a leading Windows drive prefix, or 0. `C:/a` counts only if another path
/// follows, because `v:/a` mounts the volume `v`.
fn drive_prefix_len(text: &str) -> usize {
    let has_second_path = |rest: &[u8]| rest.windows(2).any(|pair| pair == b":/");
    match text.as_bytes() {
        [letter, b':', b'\\', ..] if letter.is_ascii_alphabetic() => 2,
        [letter, b':', b'/', rest @ ..]
            if letter.is_ascii_alphabetic() && has_second_path(rest) =>
        {
            2
        }
        _ => 0,
    }
}

/// Splits at colons, except after a Windows drive letter.
fn split(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut rest = text;
    loop {
        let drive = drive_prefix_len(rest);
        let Some(at) = rest[drive..].find(':') else {
            parts.push(rest);
            return parts;
        };
        parts.push(&rest[..drive + at]);
        rest = &rest[drive + at + 1..];
    }
}

/// Parses the short syntax and passes each unknown option to `ignore`.
fn parse_short(
    text: &str,
    ignore: &mut dyn FnMut(&str),
) -> Result<Vec<(String, Value)>, VolumeSyntaxError> {
    let parts = split(text);
    let (source, target, options) = match parts[..] {
        [target] if !target.is_empty() => ("", target, ""),
        [source, target] if !source.is_empty() && !target.is_empty() => (source, target, ""),
        [source, target, options] if !source.is_empty() && !target.is_empty() => {
            (source, target, options)
        }
        _ => return Err(VolumeSyntaxError::Malformed(text.to_owned())),
    };

    let kind = if is_path(source) { "bind" } else { "volume" };
    let text_of = |text: &str| Value::Text(text.to_owned());
    let mut mount =
        vec![("type".to_owned(), text_of(kind)), ("target".to_owned(), text_of(target))];
    if !source.is_empty() {
        mount.push(("source".to_owned(), text_of(source)));
    }

    let mut bind = Vec::new();
    let mut volume = Vec::new();
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option {
            "ro" => mount.push(("read_only".to_owned(), Value::Bool(true))),
            "rw" | "cached" | "delegated" | "consistent" => {}
            "nocopy" => volume.push(("nocopy".to_owned(), Value::Bool(true))),
            "z" | "Z" => bind.push(("selinux".to_owned(), text_of(option))),
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                bind.push(("propagation".to_owned(), text_of(option)));
            }
            _ => ignore(option),
        }
    }

    for (name, options) in [("bind", bind), ("volume", volume)] {
        if name == kind || !options.is_empty() {
            mount.push((name.to_owned(), Node::map(SourceLocation::default(), options).value));
        }
    }
    Ok(mount)
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn windows_drive_is_not_a_volume_name() {
        for (text, parts) in [
            ("a:/b:ro", vec!["a", "/b", "ro"]),
            (r"C:\a:/b", vec![r"C:\a", "/b"]),
            (r"./a:D:\b:ro", vec!["./a", r"D:\b", "ro"]),
            ("C:/Users/me/d:/data:ro", vec!["C:/Users/me/d", "/data", "ro"]),
            ("", vec![""]),
        ] {
            assert_eq!(split(text), parts, "{text}");
        }
    }
}
