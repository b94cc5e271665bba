//! Query parameters, interpreted as dockerd does.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::str::FromStr;

use axum::extract::FromRequestParts;
use http::request::Parts;
use serde::Deserialize;
use shoal_docker::filter::{Filter, FilterError};
use shoal_proto::Timestamp;

use crate::error::{ApiError, Result};

/// Maximum number of filter values. Older CLIs send one for each service.
const MAX_FILTERS: usize = 1000;

/// The decoded parameters of a request. An empty value counts as absent.
#[derive(Debug, Clone, Default)]
pub(crate) struct Query(Vec<(String, String)>);

/// The two notations for the values of one filter key.
#[derive(Deserialize)]
#[serde(untagged)]
enum FilterValues {
    Set(BTreeMap<String, bool>),
    List(Option<Vec<String>>),
}

impl Query {
    pub(crate) fn new(query: &str) -> Self {
        let pairs = form_urlencoded::parse(query.as_bytes()).into_owned();
        Self(pairs.filter(|(_, value)| !value.is_empty()).collect())
    }

    pub(crate) fn remove(&mut self, names: &[&str]) {
        self.0.retain(|(key, _)| !names.contains(&key.as_str()));
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns a parameter, or an empty string if it is absent.
    pub(crate) fn string(&self, name: &str) -> String {
        self.get(name).unwrap_or_default().to_owned()
    }

    /// Returns every value of a repeated parameter.
    pub(crate) fn all(&self, name: &str) -> Vec<String> {
        self.0.iter().filter(|(key, _)| key == name).map(|(_, value)| value.clone()).collect()
    }

    /// Returns a boolean parameter that defaults to false.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.flag_or(name, false)
    }

    pub(crate) fn flag_or(&self, name: &str, default: bool) -> bool {
        self.get(name).map_or(default, |value| {
            !["0", "no", "false", "none"].iter().any(|no| value.trim().eq_ignore_ascii_case(no))
        })
    }

    pub(crate) fn parse<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        self.get(name).map(|value| value.parse().map_err(|_| invalid(name, value))).transpose()
    }

    /// Returns a parameter in a format of [`parse_time`].
    pub(crate) fn time(&self, name: &str) -> Result<Option<Timestamp>> {
        self.get(name)
            .map(|value| parse_time(value).ok_or_else(|| invalid(name, value)))
            .transpose()
    }

    /// Returns the `filters` parameter, whose keys must be in `known`.
    pub(crate) fn filters(&self, known: &[&'static str]) -> Result<Vec<Filter>> {
        self.filters_with(|text| Filter::parse(text, known))
    }

    /// Passes each entry of the `filters` parameter to `parse` as `KEY=VALUE`.
    pub(crate) fn filters_with<T>(
        &self,
        parse: impl Fn(&str) -> Result<T, FilterError>,
    ) -> Result<Vec<T>> {
        let keys: Option<BTreeMap<String, FilterValues>> =
            serde_json::from_str(self.get("filters").unwrap_or("null")).map_err(|_| {
                ApiError::bad_request(r#"invalid filter: expected JSON such as {"label":["a=b"]}"#)
            })?;

        let mut filters = Vec::new();
        for (key, values) in keys.unwrap_or_default() {
            let values: Vec<String> = match values {
                FilterValues::Set(values) => values.into_keys().collect(),
                FilterValues::List(values) => values.unwrap_or_default(),
            };
            if filters.len() + values.len() > MAX_FILTERS {
                let message = format!("invalid filter: more than {MAX_FILTERS} values");
                return Err(ApiError::bad_request(message));
            }
            for value in values {
                filters.push(parse(&format!("{key}={value}"))?);
            }
        }
        Ok(filters)
    }
}

impl<S: Sync> FromRequestParts<S> for Query {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self::new(parts.uri.query().unwrap_or_default()))
    }
}

fn invalid(name: &str, value: &str) -> ApiError {
    ApiError::bad_request(format!("invalid value {value:?} for the parameter {name:?}"))
}

/// Returns the values of the filters with `key`.
pub(crate) fn filter_values(filters: &[Filter], key: &str) -> Vec<String> {
    filters.iter().filter(|filter| filter.key == key).map(|filter| filter.value.clone()).collect()
}

/// Returns the time of the `until` filter, if there is one.
pub(crate) fn until_filter(filters: &[Filter]) -> Result<Option<Timestamp>> {
    match filter_values(filters, "until").as_slice() {
        [] => Ok(None),
        [value] => parse_time(value).map(Some).ok_or_else(|| invalid("until", value)),
        _ => Err(ApiError::bad_request("more than one until filter specified")),
    }
}

/// Parses Unix seconds with an optional fraction, an RFC 3339 time, a date or time in UTC, or a
/// duration before now such as `10m`.
pub(crate) fn parse_time(text: &str) -> Option<Timestamp> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    if let Ok(seconds) = seconds.parse()
        && fraction.bytes().all(|digit| digit.is_ascii_digit())
    {
        // Pad or truncate the fraction to nine digits.
        let nanos = format!("{fraction:0<9.9}").parse().ok()?;
        return Some(Timestamp { seconds, nanos });
    }

    let time = text
        .parse::<jiff::Timestamp>()
        .or_else(|_| jiff::tz::Offset::UTC.to_timestamp(text.parse()?))
        .or_else(|_| jiff::Timestamp::now().checked_sub(text.parse::<jiff::SignedDuration>()?))
        .ok()?;
    Some(Timestamp { seconds: time.as_second(), nanos: time.subsec_nanosecond() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_both_filter_notations() {
        for filters in [r#"{"label":{"a=b":true}}"#, r#"{"label":["a=b"],"id":null}"#] {
            let query = Query::new(&format!("filters={filters}"));
            let expected = Filter { key: "label", value: "a=b".to_owned() };
            assert_eq!(query.filters(&["label"]).unwrap(), [expected]);
            assert!(query.filters(&["id"]).unwrap_err().message.contains("invalid filter 'label'"));
        }
        assert!(Query::new("filters=[").filters(&[]).is_err());
    }

    #[test]
    fn parses_every_time_format() {
        for text in
            ["60.5", "60.5000000001", "1970-01-01T01:01:00.5+01:00", "1970-01-01T00:01:00.5"]
        {
            assert_eq!(parse_time(text), Some(Timestamp { seconds: 60, nanos: 500_000_000 }));
        }
        assert!(parse_time("1h30m").is_some() && parse_time("1.5h").is_some());
        assert_eq!(parse_time("soon"), None);
    }
}
