//! Filters for network listings, compatible with `docker network ls`.

use shoal_proto::v1::Network;

use super::{Filter, FilterError, has_label, name_patterns, parse_bool, passes_filters};

const KEYS: [&str; 7] = ["name", "id", "label", "dangling", "driver", "scope", "type"];

/// Parses a filter for network listings.
///
/// # Errors
/// Fails if the key is unknown or the value is invalid for the key.
pub fn parse(text: &str) -> Result<Filter, FilterError> {
    let filter = Filter::with_pattern(text, &KEYS)?;
    match filter.key {
        "dangling" => filter.boolean(),
        "type" => filter.one_of(&["builtin", "custom"]),
        _ => Ok(filter),
    }
}

/// Returns the value of the `dangling` filter. Callers evaluate it, because that takes a request
/// for each network.
pub fn dangling(filters: &[Filter]) -> Option<bool> {
    parse_bool(&filters.iter().find(|filter| filter.key == "dangling")?.value)
}

/// Returns a predicate for the networks that pass. A built-in network is never [`dangling`].
///
/// # Errors
/// Fails if the `name` patterns are too large.
pub fn matcher(filters: &[Filter]) -> Result<impl Fn(&Network) -> bool, FilterError> {
    let names = name_patterns(filters)?;
    Ok(move |network: &Network| {
        let Some(spec) = &network.spec else { return false };
        let has_name = names.is_match(spec.name.as_bytes());
        passes_filters(filters, |Filter { key, value }| match *key {
            "name" => has_name,
            "id" => network.id.starts_with(value.as_str()),
            "label" => has_label(&spec.labels, value),
            "driver" => value == spec.driver(),
            "scope" => value == spec.scope(),
            "dangling" => !network.is_builtin() || parse_bool(value) == Some(false),
            _ => (value == "builtin") == network.is_builtin(),
        })
    })
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::NetworkSpec;

    use super::*;

    #[test]
    fn filters_match_names_ids_and_labels() {
        let spec = NetworkSpec {
            name: "shop_back".to_owned(),
            labels: [("team".to_owned(), "a".to_owned())].into(),
            ..NetworkSpec::default()
        };
        let network = Network { id: "abc".to_owned(), spec: Some(spec), ..Network::default() };
        let shows = |text: &str| matcher(&[parse(text).unwrap()]).unwrap()(&network);
        for text in
            ["name=back", "name=^shop_", "id=ab", "label=team=a", "driver=overlay", "type=custom"]
        {
            assert!(shows(text), "{text}");
        }
        for text in
            ["name=^back", "id=b", "label=team=b", "driver=host", "scope=local", "type=builtin"]
        {
            assert!(!shows(text), "{text}");
        }
        for wrong in ["name=(", "dangling=perhaps", "size=1", "name"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
