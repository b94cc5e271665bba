//! Converts a service's image pull policy.

use std::time::Duration;

use shoal_proto::ProtoDuration;
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::duration;
use shoal_proto::v1::{PullPolicy, TaskSpec};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::value_error::ValueError;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Sets the task's pull policy. The image name and `build:` are converted separately.
pub(super) fn read(service: &mut Section<'_>, task: &mut TaskSpec, log: &mut Log) {
    let is_built = service.has("build");
    service.ignore(&["build"]);
    let rule = "the service has no build section";
    service.warn_no_effect_if("pull_policy", |text| text == "build" && !is_built, rule, log);
    let after = |text: &str| duration::parse(text).map(proto_duration);
    let after = service.parsed("pull_refresh_after", log, after);
    let (policy, after) = service
        .parsed("pull_policy", log, |text| policy(text, after))
        .unwrap_or((PullPolicy::Missing, after));
    task.set_pull(policy);
    task.pull_after = after.filter(|_| policy == PullPolicy::Always);
}

/// Validates a pull policy name. Requirements on related attributes are checked when the service is
/// converted.
pub(crate) fn check_policy(text: &str) -> Result<(), ValueError> {
    match text {
        "if_not_present" | "refresh" => Ok(()),
        _ => policy(text, None).map(drop),
    }
}

/// Parses a pull policy and returns it with the maximum age of a cached image, if any.
fn policy(
    text: &str,
    after: Option<ProtoDuration>,
) -> Result<(PullPolicy, Option<ProtoDuration>), ValueError> {
    let every = |time| Ok((PullPolicy::Always, Some(proto_duration(time))));
    match text {
        "always" => Ok((PullPolicy::Always, None)),
        "never" => Ok((PullPolicy::Never, None)),
        "missing" | "build" => Ok((PullPolicy::Missing, None)),
        "refresh" if after.is_none() => Err(ValueError::MissingRefreshInterval),
        "refresh" => Ok((PullPolicy::Always, after)),
        "daily" => every(DAY),
        "weekly" => every(7 * DAY),
        _ => match text.strip_prefix("every_").map(duration::parse) {
            Some(time) => every(time?),
            None => Err(ValueError::invalid(
                "value",
                text,
                "always, missing, never, daily, weekly or every_12h",
            )),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_determines_max_image_age() {
        let hours = |hours: u64| Some(proto_duration(Duration::from_secs(hours * 3600)));
        for (text, expected) in [
            ("always", (PullPolicy::Always, None)),
            ("missing", (PullPolicy::Missing, None)),
            ("refresh", (PullPolicy::Always, hours(5))),
            ("daily", (PullPolicy::Always, hours(24))),
            ("every_1w", (PullPolicy::Always, hours(168))),
        ] {
            assert_eq!(policy(text, hours(5)), Ok(expected), "{text}");
        }
        for (text, after) in [("refresh", None), ("every_", None), ("sometimes", None)] {
            assert!(policy(text, after).is_err(), "{text}");
        }
    }
}
