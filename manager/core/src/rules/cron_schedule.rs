//! Job schedules: five-field cron expressions with a time zone.

use std::str::FromStr;
use std::time::SystemTime;

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use shoal_proto::v1::Schedule as Spec;

/// An invalid job schedule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    /// The cron expression is malformed.
    #[error(
        "invalid schedule {text:?}: {reason}; expected minute, hour, day of the month, month and \
         day of the week, as in \"*/5 * * * *\", or @hourly, @daily, @weekly, @monthly"
    )]
    Cron {
        /// The cron expression.
        text: String,
        /// The parser's error message.
        reason: String,
    },
    /// The schedule has no future occurrence.
    #[error("the schedule {text:?} never matches a date")]
    Never {
        /// The cron expression.
        text: String,
    },
    /// The time zone is unknown.
    #[error("the time zone {name:?} is unknown; expected an IANA name such as Europe/Berlin")]
    Zone {
        /// The time zone name.
        name: String,
    },
}

/// A parsed schedule.
#[derive(Debug, Clone)]
pub struct Schedule {
    cron: Cron,
    zone: TimeZone,
}

impl Schedule {
    /// Parses a schedule spec.
    ///
    /// # Errors
    ///
    /// Returns an error if the cron expression is malformed or the time zone is unknown.
    pub fn from_spec(spec: &Spec) -> Result<Self, ScheduleError> {
        let parser =
            CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).build();
        let text = spec.cron.trim().to_owned();
        let cron = parser.parse(&text).map_err(|error| ScheduleError::Cron {
            text: text.clone(),
            reason: error.to_string(),
        })?;
        let zone = match spec.time_zone.as_str() {
            "" => TimeZone::UTC,
            name => {
                TimeZone::get(name).map_err(|_| ScheduleError::Zone { name: name.to_owned() })?
            }
        };
        Ok(Self { cron, zone })
    }

    /// Checks that the schedule has an occurrence after `now`.
    ///
    /// # Errors
    ///
    /// Returns an error if the job would never run.
    pub fn check(&self, now: SystemTime) -> Result<(), ScheduleError> {
        match self.after(now) {
            Some(_) => Ok(()),
            None => Err(ScheduleError::Never { text: self.cron.as_str().to_owned() }),
        }
    }

    fn zoned(&self, at: SystemTime) -> Option<Zoned> {
        Some(Timestamp::try_from(at).ok()?.to_zoned(self.zone.clone()))
    }

    /// Returns the first occurrence strictly after `at`.
    #[must_use]
    pub fn after(&self, at: SystemTime) -> Option<SystemTime> {
        let next = self.cron.find_next_occurrence(&self.zoned(at)?, false).ok()?;
        Some(next.timestamp().into())
    }

    /// Formats the first occurrence after `at` as the local time and the name of its zone.
    #[must_use]
    pub fn describe_next(&self, at: SystemTime) -> Option<String> {
        let next = self.zoned(self.after(at)?)?;
        Some(next.strftime("%Y-%m-%d %H:%M %Q").to_string())
    }

    /// Returns the last occurrence at or before `at`.
    #[must_use]
    pub fn until(&self, at: SystemTime) -> Option<SystemTime> {
        let last = self.cron.find_previous_occurrence(&self.zoned(at)?, true).ok()?;
        Some(last.timestamp().into())
    }
}

impl FromStr for Schedule {
    type Err = ScheduleError;

    fn from_str(text: &str) -> Result<Self, ScheduleError> {
        Self::from_spec(&Spec { cron: text.to_owned(), ..Spec::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> SystemTime {
        text.parse::<Timestamp>().unwrap().into()
    }

    fn next(cron: &str, zone: &str, from: &str) -> Option<SystemTime> {
        let (cron, time_zone) = (cron.to_owned(), zone.to_owned());
        Schedule::from_spec(&Spec { cron, time_zone, ..Spec::default() }).unwrap().after(at(from))
    }

    #[test]
    fn occurrences_respect_time_zone() {
        for (cron, zone, from, wanted) in [
            ("*/5 * * * *", "", "2026-01-01T00:01:00Z", "2026-01-01T00:05:00Z"),
            ("*/5 * * * *", "", "2026-01-01T00:05:00Z", "2026-01-01T00:10:00Z"),
            ("@daily", "", "2026-01-01T00:01:00Z", "2026-01-02T00:00:00Z"),
            ("30 6 * * 1-5", "Europe/Berlin", "2026-07-03T12:00:00Z", "2026-07-06T04:30:00Z"),
            // Daylight saving time starts on this day.
            ("0 12 * * *", "Europe/Berlin", "2026-03-28T12:00:00Z", "2026-03-29T10:00:00Z"),
        ] {
            assert_eq!(next(cron, zone, from), Some(at(wanted)), "{cron} {zone} from {from}");
        }
        let hourly: Schedule = "@hourly".parse().unwrap();
        assert_eq!(hourly.until(at("2026-01-01T00:59:59Z")), Some(at("2026-01-01T00:00:00Z")));
        assert_eq!(hourly.until(at("2026-01-01T01:00:00Z")), Some(at("2026-01-01T01:00:00Z")));
    }

    #[test]
    fn rejects_invalid_schedules() {
        for (cron, zone, expected) in [
            ("* * * *", "", "invalid schedule"),
            ("* * * * * *", "", "invalid schedule"),
            ("61 * * * *", "", "invalid schedule"),
            ("every day", "", "invalid schedule"),
            ("@daily", "Mars/Base", "the time zone \"Mars/Base\" is unknown"),
        ] {
            let (cron, time_zone) = (cron.to_owned(), zone.to_owned());
            let spec = Spec { cron, time_zone, ..Spec::default() };
            let error = Schedule::from_spec(&spec).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        let never: Schedule = "0 0 30 2 *".parse().unwrap();
        assert!(never.check(at("2026-01-01T00:00:00Z")).is_err());
    }
}
