//! Docker-compatible health checks. A command or an HTTP request tests the container at an interval,
//! and consecutive failures mark it unhealthy. Failures during the start period are not counted.

mod http;

use std::pin::pin;
use std::time::{Duration, SystemTime};

use shoal_image::HealthCheck;
use shoal_proto::api::time::{std_duration, timestamp};
use shoal_proto::spec::http_check::HttpTarget;
use shoal_proto::v1::{ContainerSpec, HealthResult};
use shoal_runtime::ExecRequest;
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::http::HttpProbe;
use crate::node::Node;
use crate::span;

const DEFAULT_INTERVAL: Duration = Duration::from_secs(30);
const DEFAULT_START_INTERVAL: Duration = Duration::from_secs(5);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_RETRIES: u32 = 3;
/// Shortest delay between the early checks of a container that is not healthy yet.
const INITIAL_INTERVAL: Duration = Duration::from_millis(100);
/// The early checks are this many times closer together than the container is old, so that they add
/// at most a quarter to its startup time.
const EARLY_CHECKS_PER_AGE: u32 = 4;
/// Maximum delay between the uncounted checks of a task in a closed stack, whose clients are waiting.
const CUTOVER_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum interval that an image may set. Part of each check runs in the agent, outside the
/// container's resource limits.
const MIN_IMAGE_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum delay between HTTP checks, which run entirely in the agent.
const MIN_HTTP_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum interval between reports of failing checks.
const MIN_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval for polling whether the container is paused.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum bytes of check output to keep, as in Docker.
const MAX_OUTPUT: usize = 4096;
/// Maximum length of the command in a task's status.
const MAX_COMMAND_CHARS: usize = 500;

/// How a check tests the container.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Probe {
    /// Runs a command with these arguments in the container.
    Command(Vec<String>),
    Http(HttpProbe),
}

impl Probe {
    /// Parses Docker's notation of a command. Returns `None` if it is empty or disables the check.
    fn of_test(test: &[String]) -> Option<Self> {
        match test {
            [kind, args @ ..] if kind == "CMD" && !args.is_empty() => {
                Some(Self::Command(args.to_vec()))
            }
            // As in Docker, further words become the shell's $0, $1 and so on.
            [kind, line @ ..] if kind == "CMD-SHELL" && !line.is_empty() => {
                Some(Self::Command([&["/bin/sh".to_owned(), "-c".to_owned()][..], line].concat()))
            }
            _ => None,
        }
    }
}

/// A resolved health check and its timing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Check {
    probe: Probe,
    interval: Duration,
    timeout: Duration,
    start_period: Duration,
    start_interval: Duration,
    retries: u32,
}

/// A health status update.
pub(crate) enum HealthUpdate {
    Healthy,
    /// Not healthy yet, with the last check's output. Sent only if the output changed, and at most
    /// once per second.
    Starting(String),
    /// Unhealthy, with the last check's output.
    Unhealthy(String),
}

impl Check {
    /// Merges the spec's health check with the image's defaults. Returns `None` if there is no
    /// check or it is disabled.
    pub(crate) fn resolve(spec: &ContainerSpec, image: Option<&HealthCheck>) -> Option<Self> {
        let check = spec.healthcheck.clone().unwrap_or_default();
        let image = image.cloned().unwrap_or_default();
        let test = if check.test.is_empty() { &image.test } else { &check.test };
        // A spec with an invalid target is rejected before it has a container.
        let probe = match HttpTarget::of(Some(&check)).ok().flatten() {
            Some(target) => Probe::Http(HttpProbe::new(target, &[])),
            None => Probe::of_test(test)?,
        };

        // The spec has precedence over the image. Zero means unset.
        let first_set = |of_spec: &Option<shoal_proto::ProtoDuration>, image: Duration, default| {
            let of_spec = of_spec.as_ref().map(std_duration);
            let set = of_spec.into_iter().chain([image]).find(|set| !set.is_zero());
            set.unwrap_or(default)
        };
        let clamped = |requested: Duration| {
            if requested.is_zero() { requested } else { requested.max(MIN_IMAGE_INTERVAL) }
        };
        let retries = [check.retries, image.retries].into_iter().find(|retries| *retries > 0);

        Some(Self {
            probe,
            interval: first_set(&check.interval, clamped(image.interval), DEFAULT_INTERVAL),
            timeout: first_set(&check.timeout, image.timeout, DEFAULT_TIMEOUT),
            start_period: first_set(&check.start_period, image.start_period, Duration::ZERO),
            start_interval: first_set(
                &check.start_interval,
                clamped(image.start_interval),
                DEFAULT_START_INTERVAL,
            ),
            retries: retries.unwrap_or(DEFAULT_RETRIES),
        })
    }

    /// Returns the start of the command as the user wrote it, for display.
    pub(crate) fn command(&self) -> String {
        let line = match &self.probe {
            Probe::Command(args) => args.join(" "),
            Probe::Http(request) => request.describe(),
        };
        line.strip_prefix("/bin/sh -c ").unwrap_or(&line).chars().take(MAX_COMMAND_CHARS).collect()
    }

    /// Returns whether a failure counts toward the retry limit. Docker first checks after one
    /// interval, so earlier checks serve only to detect readiness sooner.
    fn counts_failure(&self, elapsed: Duration, was_healthy: bool) -> bool {
        was_healthy || elapsed >= self.interval.max(self.start_period)
    }

    /// Returns the delay until the next check. Early checks run during the first interval, at whose
    /// end a check always runs.
    fn next_delay(&self, elapsed: Duration, was_healthy: bool) -> Duration {
        if was_healthy {
            return self.interval;
        }
        let usual = match elapsed < self.start_period {
            true => self.start_interval.min(self.interval),
            false => self.interval,
        };
        let early_delay = INITIAL_INTERVAL.max(elapsed / EARLY_CHECKS_PER_AGE);
        match self.interval.saturating_sub(elapsed) {
            Duration::ZERO => usual,
            rest => early_delay.min(rest).min(usual),
        }
    }
}

/// The last reported failure, for deduplication and rate limiting.
#[derive(Default)]
struct LastReport {
    text: String,
    at: Option<Instant>,
}

impl LastReport {
    /// Returns whether to report `output`, and records it if so. Rate-limited output is left for a
    /// later check.
    fn should_report(&mut self, output: &str, now: Instant) -> bool {
        let too_soon = self.at.is_some_and(|at| now.duration_since(at) < MIN_REPORT_INTERVAL);
        let is_repeated = self.at.is_some() && self.text == output;
        if too_soon || is_repeated {
            return false;
        }
        self.text = output.to_owned();
        self.at = Some(now);
        true
    }
}

/// Runs health checks until the receiver is dropped. The first check runs immediately, so that a
/// fast service gets traffic early.
pub(crate) async fn run(
    node: Node,
    id: String,
    mut check: Check,
    updates: mpsc::Sender<HealthUpdate>,
) {
    node.health_results.remove(&id);
    let started = Instant::now();
    let mut was_healthy = false;
    let mut failures = 0;
    let mut last_report = LastReport::default();

    loop {
        // A healthy task keeps its request, because it may reject the host of a newer route.
        if !was_healthy && let Probe::Http(request) = &mut check.probe {
            request.follow_routes(&node, &id);
        }

        match probe(&node, &id, &check).await {
            Ok(()) => {
                failures = 0;
                if !was_healthy && updates.send(HealthUpdate::Healthy).await.is_err() {
                    return;
                }
                was_healthy = true;
            }
            Err(output) => {
                failures += u32::from(check.counts_failure(started.elapsed(), was_healthy));
                let is_starting = !was_healthy && failures < check.retries;
                if is_starting
                    && last_report.should_report(&output, Instant::now())
                    && updates.send(HealthUpdate::Starting(output.clone())).await.is_err()
                {
                    return;
                }

                // Report every failure with its output, although most receivers stop after the
                // first.
                if failures >= check.retries {
                    was_healthy = false;
                    if updates.send(HealthUpdate::Unhealthy(output)).await.is_err() {
                        return;
                    }
                }
            }
        }

        // Limit the rate, because each update is written to disk.
        let min_delay =
            if failures >= check.retries { MIN_REPORT_INTERVAL } else { Duration::ZERO };
        let elapsed = started.elapsed();
        let mut delay = check.next_delay(elapsed, was_healthy);
        if !check.counts_failure(elapsed, was_healthy) && is_in_closed_stack(&node, &id) {
            delay = delay.min(CUTOVER_INTERVAL);
        }
        if matches!(check.probe, Probe::Http(_)) {
            delay = delay.max(MIN_HTTP_INTERVAL);
        }
        tokio::time::sleep(delay.max(min_delay)).await;
    }
}

fn is_in_closed_stack(node: &Node, task: &str) -> bool {
    let assigned = node.statuses.assignments();
    let service = assigned
        .endpoints
        .get(task)
        .and_then(|endpoint| assigned.frontends.get(&endpoint.service_id));
    service.is_some_and(|service| service.closed)
}

/// Runs the check once. Returns its output if it fails.
pub(crate) async fn probe(node: &Node, id: &str, check: &Check) -> Result<(), String> {
    let (started_at, outcome) = loop {
        until_unpaused(node, id).await;
        let started_at = Some(timestamp(SystemTime::now()));
        let mut running = pin!(run_once(node, id, check));
        tokio::select! {
            outcome = &mut running => break (started_at, outcome),
            // Discard the result if the container was paused during the check, for example by a
            // commit.
            () = until_paused(node, id) => drop(running.await),
        }
    };

    let (exit_code, output) = match &outcome {
        Ok((exit_code, output)) => (*exit_code, output.clone()),
        Err(message) => (-1, message.clone()),
    };
    let finished_at = Some(timestamp(SystemTime::now()));
    node.health_results.add(id, HealthResult { started_at, finished_at, exit_code, output });

    match outcome? {
        (0, _) => Ok(()),
        (_, output) if matches!(check.probe, Probe::Http(_)) => Err(output),
        (code, output) => Err(failure(code, &output)),
    }
}

async fn until_paused(node: &Node, id: &str) {
    while !node.runtime.is_paused(id) {
        tokio::time::sleep(PAUSE_POLL_INTERVAL).await;
    }
}

async fn until_unpaused(node: &Node, id: &str) {
    while node.runtime.is_paused(id) {
        tokio::time::sleep(PAUSE_POLL_INTERVAL).await;
    }
}

/// Runs the check's probe and returns its exit code and output.
async fn run_once(node: &Node, id: &str, check: &Check) -> Result<(i32, String), String> {
    let timeout = check.timeout;
    match &check.probe {
        Probe::Command(args) => exec_check(node, id, args, timeout).await,
        Probe::Http(request) => {
            match tokio::time::timeout(timeout, Box::pin(request.send(node, id))).await {
                Ok(result) => result.map_err(|error| format!("{error:#}")),
                Err(_) => Err(format!("timed out after {timeout:?}")),
            }
        }
    }
}

/// Runs the check command and returns its exit code and output.
async fn exec_check(
    node: &Node,
    id: &str,
    args: &[String],
    timeout: Duration,
) -> Result<(i32, String), String> {
    let request = ExecRequest {
        args: args.to_vec(),
        timeout_ms: timeout.as_millis().try_into().unwrap_or(u64::MAX),
        max_output: MAX_OUTPUT,
        ends_children_first: true,
        ..ExecRequest::default()
    };

    let result = loop {
        let runtime = node.runtime.clone();
        let id = id.to_owned();
        let request = request.clone();
        match span::spawn_blocking(move || runtime.exec(&id, &request)).await {
            // The agent running out of descriptors does not make the container unhealthy.
            Ok(Err(shoal_runtime::RuntimeError::Shim { source, .. }))
                if source.raw_os_error() == Some(nix::errno::Errno::EMFILE as i32) =>
            {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            result => break result,
        }
    };

    match result {
        Ok(Ok(result)) if result.timed_out => Err(format!("timed out after {timeout:?}")),
        Ok(Ok(result)) => Ok((result.exit_code, node.payloads.redact(id, &result.output))),
        Ok(Err(error)) => Err(error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

/// Formats a failed command's exit code and output.
pub(crate) fn failure(code: i32, output: &str) -> String {
    match output.trim() {
        "" => format!("exit code {code}"),
        output => format!("exit code {code}: {output}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clamps_image_interval_to_minimum() {
        let (test, interval) = (vec!["CMD".into(), "true".into()], Duration::from_nanos(1));
        let image = HealthCheck { test, interval, ..HealthCheck::default() };
        let check = Check::resolve(&ContainerSpec::default(), Some(&image)).unwrap();
        assert_eq!(
            (check.interval, check.start_interval),
            (MIN_IMAGE_INTERVAL, DEFAULT_START_INTERVAL)
        );
    }

    #[test]
    fn counts_failures_only_after_first_interval() {
        for (interval, start_period, expected) in
            [(30, 0, [30, 60, 90]), (1, 0, [1, 2, 3]), (10, 25, [25, 35, 45])]
        {
            let check = Check {
                probe: Probe::Command(Vec::new()),
                interval: Duration::from_secs(interval),
                timeout: DEFAULT_TIMEOUT,
                start_period: Duration::from_secs(start_period),
                start_interval: DEFAULT_START_INTERVAL,
                retries: DEFAULT_RETRIES,
            };
            let (mut elapsed, mut counted) = (Duration::ZERO, Vec::new());
            while counted.len() < 3 {
                if check.counts_failure(elapsed, false) {
                    counted.push(elapsed.as_secs());
                }
                elapsed += check.next_delay(elapsed, false);
            }
            assert_eq!(counted, expected, "interval {interval}, start period {start_period}");
        }
    }

    #[test]
    fn passes_extra_words_as_shell_arguments() {
        for (test, expected) in [
            ("CMD,a,b", "a,b"),
            ("CMD-SHELL,a b", "/bin/sh,-c,a b"),
            ("CMD-SHELL,pg_isready,-U,web", "/bin/sh,-c,pg_isready,-U,web"),
            ("CMD-SHELL", ""),
            ("NONE", ""),
        ] {
            let words = test.split(',').map(str::to_owned).collect();
            let healthcheck = shoal_proto::v1::HealthCheck { test: words, ..Default::default() };
            let spec = ContainerSpec { healthcheck: Some(healthcheck), ..Default::default() };
            let args = match Check::resolve(&spec, None).map(|check| check.probe) {
                Some(Probe::Command(args)) => args.join(","),
                _ => String::new(),
            };
            assert_eq!(args, expected);
        }
    }

    #[test]
    fn failure_without_output_shows_exit_code() {
        assert_eq!(failure(1, "refused\n"), "exit code 1: refused");
        assert_eq!(failure(1, " \n"), "exit code 1");
    }

    #[test]
    fn deduplicates_and_rate_limits_failure_reports() {
        let mut last_report = LastReport::default();
        let start = Instant::now();
        for (output, milliseconds, expected) in [
            ("exit code 1: refused", 0, true),
            ("exit code 1: refused", 100, false),
            ("exit code 1: starting", 300, false),
            ("exit code 1: starting", 1500, true),
            ("exit code 1: starting", 9000, false),
            ("exit code 1: refused", 9100, true),
        ] {
            let now = start + Duration::from_millis(milliseconds);
            assert_eq!(
                last_report.should_report(output, now),
                expected,
                "{output} at {milliseconds}"
            );
        }
    }
}
