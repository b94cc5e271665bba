//! Parses generic resource declarations: a count (`gpu=2`) or named instances (`gpu=UUID-1`).

use std::collections::BTreeMap;

use shoal_proto::v1::GenericResource;

const INVALID_FORM: &str =
    "expected NAME=VALUE with a count, as in gpu=2, or an instance name, as in gpu=UUID-1";
const INVALID_NAME: &str =
    "the name must be non-empty and contain only letters, digits, '_', '.' and '-'";
const INVALID_COUNT: &str = "expected a whole number of 1 or more";
const INVALID_VALUE: &str =
    "the value must be non-empty and contain no spaces or commas; repeat the option for each value";
const MIXED: &str = "a resource must have either a single count or only named values";
const DUPLICATE: &str = "duplicate value";

/// An invalid generic resource declaration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("--generic-resource {text:?}: {rule}")]
pub(crate) struct GenericError {
    /// The original declaration.
    text: String,
    rule: &'static str,
}

/// Parses the declarations. The result is sorted by kind, and each kind's names are sorted.
pub(crate) fn parse(declared: &[String]) -> Result<Vec<GenericResource>, GenericError> {
    let mut kinds = BTreeMap::new();
    for text in declared {
        add(&mut kinds, text).map_err(|rule| GenericError { text: text.clone(), rule })?;
    }
    let mut resources: Vec<GenericResource> = kinds.into_values().collect();
    for resource in &mut resources {
        resource.names.sort_unstable();
    }
    Ok(resources)
}

fn add(kinds: &mut BTreeMap<String, GenericResource>, text: &str) -> Result<(), &'static str> {
    let (kind, value) = text.split_once('=').ok_or(INVALID_FORM)?;
    let (kind, value) = (kind.trim(), value.trim());
    if !is_kind(kind) {
        return Err(INVALID_NAME);
    }

    let resource = kinds.entry(kind.to_owned()).or_default();
    resource.kind = kind.to_owned();
    if is_number(value) {
        if resource.count > 0 || !resource.names.is_empty() {
            return Err(MIXED);
        }
        resource.count =
            value.parse::<u64>().ok().filter(|count| *count > 0).ok_or(INVALID_COUNT)?;
        return Ok(());
    }

    if !is_name(value) {
        return Err(INVALID_VALUE);
    }
    if resource.count > 0 {
        return Err(MIXED);
    }
    if resource.names.iter().any(|name| name == value) {
        return Err(DUPLICATE);
    }
    resource.names.push(value.to_owned());
    Ok(())
}

/// Returns whether `text` is a valid kind. Kinds become part of an environment variable name.
fn is_kind(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    !text.is_empty() && text.chars().all(is_allowed)
}

/// Returns whether `text` is a valid instance name. Names are passed to containers as a
/// comma-separated list.
fn is_name(text: &str) -> bool {
    let is_forbidden = |c: char| c == ',' || c.is_whitespace() || c.is_control();
    !text.is_empty() && !text.contains(is_forbidden)
}

/// Returns whether `text` looks numeric. Includes negative, fractional and oversized numbers, so
/// that they are rejected rather than taken as names.
fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    digits.chars().all(|c| c.is_ascii_digit() || c == '.') && digits.parse::<f64>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses the declarations and formats each resource as `KIND COUNT NAMES`.
    fn parsed(declared: &[&str]) -> Result<Vec<String>, String> {
        let declared: Vec<String> = declared.iter().map(|text| (*text).to_owned()).collect();
        let resources = parse(&declared).map_err(|error| error.to_string())?;
        let shown = |resource: &GenericResource| {
            format!("{} {} {}", resource.kind, resource.count, resource.names.join(" "))
                .trim_end()
                .to_owned()
        };
        Ok(resources.iter().map(shown).collect())
    }

    #[test]
    fn parses_counts_and_names() {
        let declared = ["ssd=disk-b", "gpu=2", "ssd = disk-a", "id=5e12=x", "GPU.a_b-c=18"];
        let expected = ["GPU.a_b-c 18", "gpu 2", "id 0 5e12=x", "ssd 0 disk-a disk-b"];
        assert_eq!(parsed(&declared).unwrap(), expected);
        assert_eq!(parsed(&[]), Ok(Vec::new()));
    }

    #[test]
    fn rejects_invalid_declarations() {
        let cases: [(&[&str], &str, &str); 15] = [
            (&["gpu"], "gpu", INVALID_FORM),
            (&["=2"], "=2", INVALID_NAME),
            (&["my gpu=2"], "my gpu=2", INVALID_NAME),
            (&["gpu=0"], "gpu=0", INVALID_COUNT),
            (&["gpu=-1"], "gpu=-1", INVALID_COUNT),
            (&["gpu=2.5"], "gpu=2.5", INVALID_COUNT),
            (&["gpu=99999999999999999999"], "gpu=99999999999999999999", INVALID_COUNT),
            (&["gpu="], "gpu=", INVALID_VALUE),
            (&["gpu=a,b"], "gpu=a,b", INVALID_VALUE),
            (&["gpu=a b"], "gpu=a b", INVALID_VALUE),
            (&["gpu=2", "gpu=3"], "gpu=3", MIXED),
            (&["gpu=2", "gpu=a"], "gpu=a", MIXED),
            (&["gpu=a", "gpu=2"], "gpu=2", MIXED),
            (&["gpu=a", "gpu=b", "gpu=a"], "gpu=a", DUPLICATE),
            (&["ssd=a", "gpu=a", "gpu=0"], "gpu=0", MIXED),
        ];
        for (declared, text, rule) in cases {
            let expected = format!("--generic-resource {text:?}: {rule}");
            assert_eq!(parsed(declared), Err(expected), "{declared:?}");
        }
    }
}
