//! Converts `deploy.update_config.x-shoal-canary`.

use shoal_proto::ProtoDuration;
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::duration;
use shoal_proto::v1::Canary;

use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};

pub(super) const KEY: &str = "x-shoal-canary";

/// Converts the canary in `update`. `service_replicas` is `None` unless the service is replicated.
pub(super) fn read(
    update: &mut Section<'_>,
    service_replicas: Option<u64>,
    log: &mut Log,
) -> Option<Canary> {
    let mut section = update.subsection(KEY)?;
    let replicas = section.parsed("replicas", log, parse_int::<u64>).unwrap_or(1);
    let duration = section.parsed("for", log, length);

    let path = section.path().to_owned();
    if replicas == 0 {
        log.error(section.location(), format!("{path}: replicas must be at least 1"));
    } else if let Some(total) = service_replicas.filter(|total| (1..=replicas).contains(total)) {
        let message = format!(
            "{path}: a canary of {replicas} leaves no old task, because the service has {total}; \
             raise deploy.replicas above {replicas}"
        );
        log.error(section.location(), message);
    }
    section.finish(log);
    Some(Canary { replicas, duration: duration? })
}

/// Parses the value of `for`. Returns `None` for an approval.
fn length(text: &str) -> Result<Option<ProtoDuration>, String> {
    if text == "approval" {
        return Ok(None);
    }
    match duration::parse(text) {
        Ok(length) if !length.is_zero() => Ok(Some(proto_duration(length))),
        _ => Err(format!("invalid value {text:?}: expected approval, or a duration such as 10m")),
    }
}
