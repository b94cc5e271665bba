//! Maps Docker's `container.HealthConfig`, for containers, images and services.

use serde::Deserialize;
use serde_json::Value as Json;
use shoal_proto::v1::HealthCheck;

use super::{duration, list, nanoseconds, unless_empty};
use crate::request::{RequestError, Result};
use crate::{Value, object};

/// The first word of a `Test` that stands for an HTTP check, which Docker lacks. The second word is
/// the target. Clients send it back unchanged, so the check survives their updates.
const HTTP_TEST: &str = "HTTP";

/// Durations are in nanoseconds, and 0 selects the default.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Healthcheck {
    test: Vec<String>,
    interval: u64,
    timeout: u64,
    start_period: u64,
    start_interval: u64,
    retries: u32,
}

/// Converts the health check of a service. The managers validate it.
pub(super) fn read(check: Option<Healthcheck>) -> Result<Option<HealthCheck>> {
    let Some(check) = check else { return Ok(None) };
    let (test, http) = match &check.test[..] {
        [kind, target] if kind == HTTP_TEST && !target.is_empty() => (Vec::new(), target.clone()),
        [kind, ..] if kind == HTTP_TEST => {
            return Err(RequestError::invalid("an HTTP Healthcheck needs one PORT/PATH"));
        }
        test => (test.to_vec(), String::new()),
    };

    Ok(Some(HealthCheck {
        test,
        http,
        interval: duration(check.interval),
        timeout: duration(check.timeout),
        start_period: duration(check.start_period),
        start_interval: duration(check.start_interval),
        retries: check.retries,
    }))
}

/// Validates and converts the health check of a standalone container.
pub(super) fn read_checked(check: Option<Healthcheck>) -> Result<Option<HealthCheck>> {
    let mut durations = check.iter().flat_map(|check| {
        [check.interval, check.timeout, check.start_period, check.start_interval]
    });
    if durations.any(|nanos| (1..1_000_000).contains(&nanos)) {
        return Err(RequestError::invalid("durations in Healthcheck cannot be less than 1ms"));
    }
    read(check)
}

fn test_of(check: &HealthCheck) -> Vec<String> {
    match check.http.as_str() {
        "" => check.test.clone(),
        target => vec![HTTP_TEST.to_owned(), target.to_owned()],
    }
}

/// Shows the health check of a service.
pub(super) fn show(check: Option<HealthCheck>) -> Value {
    let check = check.unwrap_or_default();
    let test = test_of(&check);
    unless_empty(object! {
        "Test": list(&test),
        "Interval": nanoseconds(check.interval.as_ref()),
        "Timeout": nanoseconds(check.timeout.as_ref()),
        "StartPeriod": Value::from(nanoseconds(check.start_period.as_ref())).or_omitted(),
        "StartInterval": Value::from(nanoseconds(check.start_interval.as_ref())).or_omitted(),
        "Retries": check.retries,
    })
}

/// Returns the container's health check, with unset fields taken from the image.
pub(crate) fn show_with_image(own: Option<&HealthCheck>, image: &Json) -> Value {
    let test = own.map(test_of).unwrap_or_default();
    let of_image = image["Test"].as_array().into_iter().flatten();
    let of_image = of_image.filter_map(|word| word.as_str().map(str::to_owned));
    let test: Vec<String> = if test.is_empty() { of_image.collect() } else { test };
    if test.is_empty() {
        return Value::OMITTED;
    }

    let own = own.cloned().unwrap_or_default();
    let or_images = |own: i64, name: &str| match own {
        0 => Value::from(image[name].as_i64().unwrap_or(0)).or_omitted(),
        set => set.into(),
    };
    let time =
        |own: Option<&shoal_proto::ProtoDuration>, name: &str| or_images(nanoseconds(own), name);
    object! {
        "Test": test,
        "Interval": time(own.interval.as_ref(), "Interval"),
        "Timeout": time(own.timeout.as_ref(), "Timeout"),
        "StartPeriod": time(own.start_period.as_ref(), "StartPeriod"),
        "StartInterval": time(own.start_interval.as_ref(), "StartInterval"),
        "Retries": or_images(own.retries.into(), "Retries"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_check_survives_a_round_trip() {
        let check = HealthCheck { http: "8000/up".to_owned(), ..HealthCheck::default() };
        let sent = Healthcheck { test: test_of(&check), ..Healthcheck::default() };
        assert_eq!(read(Some(sent)).unwrap(), Some(check));
    }
}
