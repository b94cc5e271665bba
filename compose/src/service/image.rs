//! How a service's image comes to the nodes.

use std::time::Duration;

use shoal_proto::ProtoDuration;
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::duration;
use shoal_proto::v1::{PullPolicy, TaskSpec};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Of the task; the name itself is its container's. What `build:` says, the stack's part for it reads.
pub(super) fn read(service: &mut Section<'_>, task: &mut TaskSpec, log: &mut Log) {
    let is_built = service.has("build");
    service.ignore(&["build"]);
    let after = |text: &str| duration::parse(text).map(proto_duration);
    let after = service.parsed("pull_refresh_after", log, after);
    let (policy, after) = service
        .parsed("pull_policy", log, |text| match text {
            "build" if is_built => Ok((PullPolicy::Missing, None)),
            _ => policy(text, after),
        })
        .unwrap_or((PullPolicy::Missing, after));
    task.set_pull(policy);
    task.pull_after = after.filter(|_| policy == PullPolicy::Always);
}

/// Whether there is such a policy. What goes with it is for the service to say.
pub(crate) fn check_policy(text: &str) -> Result<(), String> {
    match text {
        "build" | "if_not_present" | "refresh" => Ok(()),
        _ => policy(text, None).map(drop),
    }
}

/// With how old what is there may be.
fn policy(
    text: &str,
    after: Option<ProtoDuration>,
) -> Result<(PullPolicy, Option<ProtoDuration>), String> {
    let every = |time| Ok((PullPolicy::Always, Some(proto_duration(time))));
    match text {
        "always" => Ok((PullPolicy::Always, None)),
        "never" => Ok((PullPolicy::Never, None)),
        "missing" => Ok((PullPolicy::Missing, None)),
        "refresh" if after.is_none() => {
            Err("refresh goes with pull_refresh_after, as in 24h".to_owned())
        }
        "refresh" => Ok((PullPolicy::Always, after)),
        "daily" => every(DAY),
        "weekly" => every(7 * DAY),
        "build" => Err("there is no build: beside it".to_owned()),
        _ => match text.strip_prefix("every_").map(duration::parse) {
            Some(Ok(time)) => every(time),
            Some(Err(error)) => Err(error.to_string()),
            None => Err(format!(
                "{text:?} is unknown; want always, missing, never, daily, weekly or every_12h"
            )),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_says_how_old_an_image_may_be() {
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
        for (text, after) in
            [("refresh", None), ("build", None), ("every_", None), ("sometimes", None)]
        {
            assert!(policy(text, after).is_err(), "{text}");
        }
    }
}
