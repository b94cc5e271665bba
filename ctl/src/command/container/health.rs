//! Health check flags, compatible with `docker run` and `docker service`.

use std::time::Duration;

use clap::Args;
use shoal_proto::ProtoDuration;
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::duration;
use shoal_proto::v1::HealthCheck;

/// The health check test value that disables the check.
const OFF: &str = "NONE";

/// Health check flags.
#[derive(Debug, Args)]
pub(in crate::command) struct Health {
    /// Command to run to check health, in place of any x-shoal-http check
    #[arg(long, value_name = "COMMAND")]
    health_cmd: Option<String>,
    /// Time between checks [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    health_interval: Option<Duration>,
    /// Maximum time to allow one check to run [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    health_timeout: Option<Duration>,
    /// Startup period during which failures are not counted [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    health_start_period: Option<Duration>,
    /// Time between checks during the start period [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    health_start_interval: Option<Duration>,
    /// Consecutive failures needed to report unhealthy [default: 3]
    #[arg(long, value_name = "TIMES")]
    health_retries: Option<u32>,
    /// Disable the image's health check
    #[arg(
        long,
        conflicts_with_all = [
            "health_cmd", "health_interval", "health_timeout", "health_start_period",
            "health_start_interval", "health_retries",
        ]
    )]
    no_healthcheck: bool,
}

impl Health {
    /// Applies the flags that are set to `check`. An empty command selects the image's command.
    pub(in crate::command) fn apply(&self, check: &mut Option<HealthCheck>) {
        if self.no_healthcheck {
            *check = Some(HealthCheck { test: vec![OFF.to_owned()], ..HealthCheck::default() });
            return;
        }
        let times = [
            self.health_interval,
            self.health_timeout,
            self.health_start_period,
            self.health_start_interval,
        ];
        let is_set = self.health_cmd.is_some() || self.health_retries.is_some();
        if !is_set && times.iter().all(Option::is_none) {
            return;
        }
        let check = check.get_or_insert_default();
        if check.test == [OFF] {
            check.test.clear();
        }
        if let Some(line) = &self.health_cmd {
            check.http.clear();
            check.test = match line.as_str() {
                "" => Vec::new(),
                line => vec!["CMD-SHELL".to_owned(), line.to_owned()],
            };
        }
        let fields: [&mut Option<ProtoDuration>; 4] = [
            &mut check.interval,
            &mut check.timeout,
            &mut check.start_period,
            &mut check.start_interval,
        ];
        for (field, time) in fields.into_iter().zip(times) {
            if let Some(time) = time {
                *field = Some(proto_duration(time));
            }
        }
        if let Some(retries) = self.health_retries {
            check.retries = retries;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health() -> Health {
        Health {
            health_cmd: None,
            health_interval: None,
            health_timeout: None,
            health_start_period: None,
            health_start_interval: None,
            health_retries: None,
            no_healthcheck: false,
        }
    }

    #[test]
    fn only_a_command_replaces_an_http_check() {
        let mut check = Some(HealthCheck { http: "80/up".to_owned(), ..HealthCheck::default() });
        Health { health_retries: Some(2), ..health() }.apply(&mut check);
        assert_eq!(check.as_ref().unwrap().http, "80/up");
        Health { health_cmd: Some("true".to_owned()), ..health() }.apply(&mut check);
        assert_eq!(check.unwrap().http, "");
    }

    #[test]
    fn unset_flags_keep_existing_values() {
        let mut check = None;
        health().apply(&mut check);
        assert_eq!(check, None);
        let line = Some("true".to_owned());
        Health { health_cmd: line, health_retries: Some(2), ..health() }.apply(&mut check);
        Health { health_interval: Some(Duration::from_secs(1)), ..health() }.apply(&mut check);
        let applied = check.clone().unwrap();
        assert_eq!((applied.test, applied.retries), (vec!["CMD-SHELL".into(), "true".into()], 2));
        assert_eq!(applied.interval.unwrap().seconds, 1);
        Health { no_healthcheck: true, ..health() }.apply(&mut check);
        assert_eq!(check.clone().unwrap().test, [OFF]);
        // Setting any other flag re-enables the check with the image's command.
        Health { health_retries: Some(5), ..health() }.apply(&mut check);
        assert!(check.unwrap().test.is_empty());
    }
}
