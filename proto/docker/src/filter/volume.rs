//! Filters for volume listings, compatible with `docker volume ls`.

use shoal_proto::v1::Volume;

use super::{Filter, FilterError, has_label, name_patterns, parse_bool, passes_filters};

/// Parses a filter for volume listings.
///
/// # Errors
/// Fails if the key is unknown or the value is invalid for the key.
pub fn parse(text: &str) -> Result<Filter, FilterError> {
    let filter = Filter::with_pattern(text, &["name", "label", "driver", "dangling"])?;
    if filter.key == "dangling" { filter.boolean() } else { Ok(filter) }
}

/// Returns a predicate for the volumes that pass.
///
/// # Errors
/// Fails if the `name` patterns are too large.
pub fn matcher(filters: &[Filter]) -> Result<impl Fn(&Volume) -> bool, FilterError> {
    let names = name_patterns(filters)?;
    Ok(move |volume: &Volume| {
        let has_name = names.is_match(volume.name.as_bytes());
        passes_filters(filters, |Filter { key, value }| match *key {
            "name" => has_name,
            "label" => has_label(&volume.labels, value),
            "driver" => volume.driver == *value,
            _ => {
                parse_bool(value)
                    == Some(volume.used_by.is_empty() && dependents(volume).is_empty())
            }
        })
    })
}

/// Returns the services that could not start without this copy of a volume.
pub fn dependents(volume: &Volume) -> &[String] {
    if volume.stale { &[] } else { &volume.services }
}
