//! Converts `x-shoal-schedule:`. Only the shape of the cron expression is checked here; the
//! managers parse it.

use shoal_proto::v1::{ConcurrencyPolicy, Schedule};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;

const CRON_ALIASES: [&str; 6] =
    ["@yearly", "@annually", "@monthly", "@weekly", "@daily", "@hourly"];

/// A malformed cron expression.
#[derive(Debug, thiserror::Error)]
pub(super) enum CronError {
    #[error("unknown schedule {0:?}; valid values: {names}", names = CRON_ALIASES.join(", "))]
    UnknownName(String),
    #[error(
        "{text:?} has {count} fields; expected five fields (minute, hour, day, month, weekday) \
         or a name such as @daily"
    )]
    FieldCount { text: String, count: usize },
}

pub(super) fn read(service: &mut Section<'_>, log: &mut Log) -> Option<Schedule> {
    let mut section = service.subsection("x-shoal-schedule")?;
    let mut schedule = Schedule {
        cron: section.parsed("cron", log, cron).unwrap_or_default(),
        time_zone: section.text("time_zone").unwrap_or_default(),
        starting_deadline: section.duration("starting_deadline"),
        suspended: section.flag("suspended").unwrap_or(false),
        ..Schedule::default()
    };
    schedule.set_concurrency(match section.text("concurrency").as_deref() {
        Some("allow") => ConcurrencyPolicy::Allow,
        Some("replace") => ConcurrencyPolicy::Replace,
        _ => ConcurrencyPolicy::Forbid,
    });
    section.finish(log);
    Some(schedule)
}

pub(super) fn cron(text: &str) -> Result<String, CronError> {
    let fields: Vec<&str> = text.split_whitespace().collect();
    match fields[..] {
        [name] if CRON_ALIASES.contains(&name) => Ok(name.to_owned()),
        [name] if name.starts_with('@') => Err(CronError::UnknownName(name.to_owned())),
        [_, _, _, _, _] => Ok(fields.join(" ")),
        _ => Err(CronError::FieldCount { text: text.to_owned(), count: fields.len() }),
    }
}
