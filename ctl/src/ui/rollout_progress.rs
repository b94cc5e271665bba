//! Waits for services to converge and displays their progress.
//!
//! A terminal shows live progress bars; other output gets one line per converged service and per update
//! delay. The managers decide the outcome. The watch reconnects if the agent stops, crashes or is
//! upgraded.

mod failure_logs;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use shoal_proto::Timestamp;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::watch_event::Object;
use shoal_proto::v1::{
    AwaitedService, ListTasksRequest, Operation, Remedy, RolloutState, RolloutStatus, Service,
    ServiceProgress, Stack, StackRollout, StackRolloutState, TaskState, UpdateState, WatchKind,
    WatchRequest, WatchRolloutRequest,
};
use tokio::time::Instant;
use tokio_stream::StreamExt;
use tonic::{Code, Status, Streaming};

use crate::client::Client;
use crate::stream_resume::{RETRY_INTERVAL, should_reconnect, with_retry};
use crate::ui::hold_clock::HOLD_CLOCK;
use crate::ui::waits::{self, EXIT_INTERRUPTED};
use crate::ui::{kills, output, port_conflicts};

/// How long a blocking reason must persist before it is printed.
const BLOCKED_REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The exit code of `ctl stack plan --exit-code` for changes that are not deployed.
pub(crate) const EXIT_AWAITING_APPROVAL: u8 = 2;
const NOT_CONVERGED: &str = "services failed to converge";

/// The error for a rollout that failed or timed out, as opposed to a failure to watch it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct RolloutFailed(String);

/// Options for waiting on a rollout.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WaitOptions {
    /// Maximum time to wait, or `None` to wait indefinitely.
    pub(crate) timeout: Option<Duration>,
    /// How long all services must stay converged, so that an immediate crash is not reported as
    /// success.
    pub(crate) monitor: Duration,
    /// Whether to suppress progress output.
    pub(crate) quiet: bool,
}

/// Describes the service version to wait for. `since` is the time of the change.
pub(crate) fn awaited(service: &Service, since: Option<Timestamp>) -> AwaitedService {
    let update = service.update.as_ref().map_or(UpdateState::None, |update| update.state());
    AwaitedService {
        id: service.id.clone(),
        name: service.spec().name.clone(),
        spec_version: service.spec_version,
        job_iteration: service.job.as_ref().map_or(0, |job| job.iteration),
        since,
        paused: matches!(update, UpdateState::Paused | UpdateState::RollbackPaused),
        stopped: service.run_state() == shoal_proto::v1::RunState::Stopped,
    }
}

/// Waits until the services converge, the rollout fails or the timeout expires.
pub(crate) async fn wait_for_rollout(
    client: &mut Client,
    services: Vec<AwaitedService>,
    options: WaitOptions,
) -> anyhow::Result<ExitCode> {
    let code = watch_rollout(client, services.clone(), None, options).await?;
    if code == ExitCode::SUCCESS && !options.quiet {
        port_conflicts::report(client, services.iter().map(|service| service.name.as_str())).await;
    }
    Ok(code)
}

/// Waits like [`wait_for_rollout`], without the calls that look for port conflicts. If `stack` has
/// a rollout, reports the leader's result for it, including an automatic rollback.
pub(crate) async fn watch_rollout(
    client: &mut Client,
    services: Vec<AwaitedService>,
    stack: Option<&Stack>,
    options: WaitOptions,
) -> anyhow::Result<ExitCode> {
    let mut reports = Reports::new(services, stack, options.monitor);
    let stack_name = stack.and_then(|stack| stack.spec.as_ref()).map_or("", |spec| &spec.name);
    let mut display = Display::new(options.quiet);
    let mut notices = Notices::default();
    let mut last = RolloutStatus::default();
    let mut is_failure_shown = false;

    // Without a timeout, the duration is a placeholder: the `select!` below ignores the deadline.
    let deadline =
        HOLD_CLOCK.sleep(options.timeout.unwrap_or(Duration::from_secs(u32::MAX.into())));
    tokio::pin!(deadline);
    let interrupt = tokio::signal::ctrl_c();
    tokio::pin!(interrupt);
    let mut blocked_timer =
        tokio::time::interval_at(Instant::now() + BLOCKED_REPORT_INTERVAL, BLOCKED_REPORT_INTERVAL);

    loop {
        tokio::select! {
            _ = blocked_timer.tick() => {
                // No report arrives while the time to the next start runs down.
                display.show(&last.services);
                notices.print_persistent_reasons(&display, &last.reasons);
                if !options.quiet {
                    print_blockers(client, &display, stack_name, last.rollout.as_ref()).await;
                }
                continue;
            }
            report = reports.next(client) => last = report?,
            () = &mut deadline, if options.timeout.is_some() => {
                display.finish();
                failure_logs::print(client, reports.awaited(), &last.services).await;
                let timeout = options.timeout.unwrap_or_default();
                return Err(timeout_error(timeout, reports.awaited(), &last));
            }
            _ = &mut interrupt => {
                display.finish();
                return Ok(interrupted());
            }
        }
        notices.print_warnings(&display, &last.services);
        notices.print_kills(&display, &last);
        notices.print_already_failing(&display, &last);

        if let Some(error) = cancellation_error(stack_name, &last) {
            display.finish();
            return Err(error);
        }

        if is_failed_retry(&last) {
            display.print(RETRY_NOTE.to_owned());
        }

        // Explain the failure once, and then show the rollback's progress on a new display.
        let failed_rollout =
            last.rollout.as_ref().filter(|rollout| has_failed_with_rollback(rollout));
        if !is_failure_shown && let Some(rollout) = failed_rollout {
            is_failure_shown = true;
            display.finish();
            failure_logs::print(client, reports.awaited(), &last.services).await;
            announce_rollback(stack_name, rollout)?;
            display = Display::new(options.quiet);
        }

        display.show(&last.services);
        if let Some(approval) = &last.approval {
            display.finish();
            return Ok(awaiting_approval(approval));
        }
        match last.state() {
            RolloutState::InProgress => {}
            RolloutState::Done => {
                display.finish();
                return Ok(ExitCode::SUCCESS);
            }
            RolloutState::Failed => {
                display.finish();
                if let Some(rollout) = failed_rollout {
                    return Err(failure(
                        &undo_message(stack_name, rollout),
                        &rollout.rollback_reasons,
                    ));
                }
                failure_logs::print(client, reports.awaited(), &last.services).await;
                return Err(failure(NOT_CONVERGED, &last.reasons));
            }
        }
    }
}

/// Prints the operation that `rollout` waits for, such as its migration.
async fn print_blockers(
    client: &Client,
    display: &Display,
    stack: &str,
    rollout: Option<&StackRollout>,
) {
    let Some(rollout) = rollout else { return };
    // Without an ID, the rollout waits for a task, which its reasons already name.
    let is_blocked_rollout = |operation: &Operation| {
        operation.started_at == rollout.started_at && !operation.waiting_for_id.is_empty()
    };
    for line in waits::new_blockers(client, stack, is_blocked_rollout).await {
        display.print(line);
    }
}

/// Returns the error for a rollout that a user has canceled, or that another request has replaced.
fn cancellation_error(stack: &str, status: &RolloutStatus) -> Option<anyhow::Error> {
    let cancellation = &status.rollout.as_ref()?.cancellation;
    if status.state() != RolloutState::Failed || cancellation.is_empty() {
        return None;
    }

    let mut reasons = status.reasons.clone();
    reasons.retain(|reason| reason != cancellation);
    let what = format!("the rollout of stack {stack} was {}", output::sanitize(cancellation));
    Some(failure(&what, &reasons))
}

/// Prints each warning and each blocking reason of a rollout once.
#[derive(Default)]
struct Notices {
    printed: BTreeSet<String>,
    /// The blocking reasons at the previous check.
    earlier_reasons: Vec<String>,
}

impl Notices {
    /// Prints the reasons that were also present at the previous call.
    fn print_persistent_reasons(&mut self, display: &Display, reasons: &[String]) {
        for reason in reasons {
            if self.earlier_reasons.contains(reason) && self.printed.insert(reason.clone()) {
                display.print(format!("waiting: {}", brief(reason)));
            }
        }
        self.earlier_reasons = reasons.to_vec();
    }

    fn print_kills(&mut self, display: &Display, status: &RolloutStatus) {
        for task in &status.killed_tasks {
            let line = kills::warning(task);
            if self.printed.insert(line.clone()) {
                display.print(line);
            }
        }
    }

    fn print_already_failing(&mut self, display: &Display, status: &RolloutStatus) {
        for name in status.rollout.iter().flat_map(|rollout| &rollout.already_failing) {
            let line = format!(
                "warning: {name} is unchanged and was already failing, so it does not affect the \
                 result; see \"ctl service ps {name}\""
            );
            if self.printed.insert(line.clone()) {
                display.print(line);
            }
        }
    }

    fn print_warnings(&mut self, display: &Display, services: &[ServiceProgress]) {
        for service in services {
            for warning in &service.warnings {
                let line = format!("warning: {}: {warning}", service.name);
                if self.printed.insert(line.clone()) {
                    display.print(line);
                }
            }
        }
    }
}

const RETRY_NOTE: &str = "note: this deploy changes nothing and only retries, so every service \
                          counts, including any that was already failing";

/// Returns whether a deploy of several services has failed without changing any of them.
fn is_failed_retry(status: &RolloutStatus) -> bool {
    let Some(rollout) = &status.rollout else { return false };
    let is_retry = !rollout.changed && rollout.restored_revision == 0 && !rollout.is_git_sync();
    is_retry && rollout.state() == StackRolloutState::Failed && status.services.len() > 1
}

/// Returns whether a deploy with `--rollback-on-failure` has failed.
fn has_failed_with_rollback(rollout: &StackRollout) -> bool {
    rollout.options.is_some_and(|options| options.rollback_on_failure)
        && !rollout.reasons.is_empty()
}

/// Prints why the deploy failed, and the revision to which the leader returns, if there is one.
fn announce_rollback(stack: &str, rollout: &StackRollout) -> anyhow::Result<()> {
    output::print_error(&failure(NOT_CONVERGED, &rollout.reasons));
    rollback_line(stack, rollout).map(output::line).transpose()?;
    Ok(())
}

/// Returns the line that announces an automatic rollback. A rollback that has already failed may
/// never have started, as for lack of consent.
fn rollback_line(stack: &str, rollout: &StackRollout) -> Option<String> {
    matches!(rollout.state(), StackRolloutState::RollingBack | StackRolloutState::RolledBack)
        .then(|| format!("Rolling back {stack} to revision {}", rollout.previous_revision))
}

fn timeout_error(
    timeout: Duration,
    awaited: &[AwaitedService],
    last: &RolloutStatus,
) -> anyhow::Error {
    let mut reasons = last.reasons.clone();
    reasons.extend(skip_jobs_hint(last));
    failure(&timeout_message(timeout, awaited, last), &reasons)
}

/// Describes a timeout. Names the services that lack tasks, or all awaited services if none does.
fn timeout_message(timeout: Duration, awaited: &[AwaitedService], last: &RolloutStatus) -> String {
    let incomplete = last.services.iter().filter(|service| service.up < service.desired);
    let mut names: Vec<_> = incomplete
        .map(|service| format!("{} ({})", service.name, service.describe(SystemTime::now())))
        .collect();
    if names.is_empty() {
        names.extend(awaited.iter().map(|service| service.name.clone()));
    }
    format!("timed out after {timeout:?} waiting for {}", names.join(", "))
}

/// Suggests `--skip-jobs` if a stack rollback still waits for a job.
fn skip_jobs_hint(status: &RolloutStatus) -> Option<String> {
    let is_rollback = status.rollout.as_ref().is_some_and(|rollout| rollout.restored_revision != 0);
    if !is_rollback {
        return None;
    }

    let mut services = status.services.iter();
    let job = services
        .find(|service| service.state() == TaskState::Complete && service.up < service.desired)?;
    Some(format!("to roll back without {}, repeat the command with --skip-jobs", job.name))
}

/// Describes the end of a failed deploy with `--rollback-on-failure`.
fn undo_message(stack: &str, rollout: &StackRollout) -> String {
    match (rollout.state(), rollout.previous_revision) {
        (StackRolloutState::RolledBack, revision) => {
            format!("the deploy failed; {stack} was rolled back to revision {revision}")
        }
        (StackRolloutState::RollbackFailed, revision) => {
            format!(
                "the deploy failed, and {stack} could not be rolled back to revision {revision}"
            )
        }
        (_, 0) if rollout.changed || rollout.revision <= 1 => {
            format!("stack {stack} has no earlier revision that worked; deploy a fix")
        }
        (_, 0) => format!(
            "this deploy did not change {stack}; to undo an earlier deploy, run \"ctl stack \
             rollback {stack}\""
        ),
        _ => format!("the deploy was not rolled back, because another request has changed {stack}"),
    }
}

fn failure(what: &str, reasons: &[String]) -> anyhow::Error {
    let reasons = reasons.iter().map(|reason| format!("\n  {}", output::sanitize(brief(reason))));
    RolloutFailed(format!("{what}{}", reasons.collect::<String>())).into()
}

/// Condenses a multi-line `subject: reason` message to one line.
fn brief(reason: &str) -> String {
    const WIDTH: usize = 300;
    match reason.split_once(": ").filter(|_| reason.contains('\n')) {
        Some((subject, detail)) => format!("{subject}: {}", output::summarize(detail, WIDTH)),
        None => reason.to_owned(),
    }
}

/// Reports that Ctrl-C has ended a wait, and returns the exit code for it.
pub(crate) fn interrupted() -> ExitCode {
    output::note("stopped waiting; the operation continues in the background");
    ExitCode::from(EXIT_INTERRUPTED)
}

/// Names the command that continues the rollout, and returns the exit code for it.
fn awaiting_approval(approval: &Remedy) -> ExitCode {
    let command = output::sanitize(approval);
    output::note(format!("The canary is running. To update the other tasks, run \"{command}\"."));
    ExitCode::from(EXIT_AWAITING_APPROVAL)
}

/// Waits without output until the rollout of `stack` has any result, or needs an approval. Only the
/// latter has an exit code other than 0.
pub(crate) async fn watch_for_approval(
    client: &mut Client,
    services: Vec<AwaitedService>,
    stack: Option<&Stack>,
) -> anyhow::Result<ExitCode> {
    let mut reports = Reports::new(services, stack, Duration::ZERO);
    loop {
        let status = reports.next(client).await?;
        if let Some(approval) = &status.approval {
            return Ok(awaiting_approval(approval));
        }
        if status.state() != RolloutState::InProgress {
            return Ok(ExitCode::SUCCESS);
        }
    }
}

/// A stream of rollout status reports that reconnects after an agent restart.
struct Reports {
    request: WatchRolloutRequest,
    open: Option<Streaming<RolloutStatus>>,
}

impl Reports {
    fn new(services: Vec<AwaitedService>, stack: Option<&Stack>, monitor: Duration) -> Self {
        let mut request = WatchRolloutRequest {
            services,
            monitor: Some(proto_duration(monitor)),
            ..WatchRolloutRequest::default()
        };
        if let Some(stack) = stack
            && let Some(rollout) = &stack.rollout
        {
            request.stack_id.clone_from(&stack.id);
            request.rollout_number = rollout.number;
        }
        Self { request, open: None }
    }

    fn awaited(&self) -> &[AwaitedService] {
        &self.request.services
    }

    async fn next(&mut self, client: &mut Client) -> Result<RolloutStatus, Status> {
        loop {
            let reports = match &mut self.open {
                Some(reports) => reports,
                closed => {
                    let call = async || client.control.watch_rollout(self.request.clone()).await;
                    closed.insert(with_retry(call).await?.into_inner())
                }
            };
            match reports.message().await {
                Ok(Some(report)) => {
                    HOLD_CLOCK.set_held(report.held);
                    return Ok(report);
                }
                Err(status) if !should_reconnect(&status) => return Err(status),
                Ok(None) | Err(_) => self.open = None,
            }
            // An agent that does not return must not keep the timeout from expiring.
            HOLD_CLOCK.set_held(false);
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

impl Drop for Reports {
    fn drop(&mut self) {
        HOLD_CLOCK.set_held(false);
    }
}

/// Runs `wait` until it ends or the user presses Ctrl-C. Returns the exit code.
pub(crate) async fn until_interrupted(
    wait: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<ExitCode> {
    tokio::select! {
        result = wait => result.map(|()| ExitCode::SUCCESS),
        _ = tokio::signal::ctrl_c() => Ok(interrupted()),
    }
}

/// Waits until a stack or service has been completely removed.
pub(crate) async fn wait_for_removal(client: &Client, request: WatchRequest) -> anyhow::Result<()> {
    let mut client = client.clone();
    let blockers = report_blocked_removal(client.clone(), &request);
    tokio::select! {
        gone = watch_removal(&mut client, &request) => gone,
        never = blockers => match never {},
    }
}

/// Prints once why a removed task waits for an unreachable node.
async fn report_blocked_removal(client: Client, watched: &WatchRequest) -> Infallible {
    let request = ListTasksRequest {
        stack: watched.stack.clone(),
        service: watched.service.clone(),
        desired_states: vec![TaskState::Remove.into()],
        ..ListTasksRequest::default()
    };
    let mut printed = BTreeSet::new();
    loop {
        tokio::time::sleep(BLOCKED_REPORT_INTERVAL).await;
        // The watch reports errors.
        for task in client.list(request.clone()).await.unwrap_or_default() {
            let is_blocked = task.spec().waits_for_node && !task.waiting_for.is_empty();
            if is_blocked && printed.insert(task.id) {
                output::note(output::sanitize(task.waiting_for));
            }
        }
    }
}

/// Returns once the object is gone or is no longer being removed. Reconnects if the stream breaks.
async fn watch_removal(client: &mut Client, request: &WatchRequest) -> anyhow::Result<()> {
    let kind = if request.service.is_empty() { WatchKind::Stack } else { WatchKind::Service };
    let request = WatchRequest { kinds: vec![kind.into()], ..request.clone() };

    loop {
        let mut events =
            match with_retry(async || client.control.watch(request.clone()).await).await {
                Ok(events) => events.into_inner(),
                Err(status) if status.code() == Code::NotFound => return Ok(()),
                Err(status) => return Err(status.into()),
            };

        // The ID of the object for as long as it is being removed. A redeploy cancels the removal.
        let mut removing = None;
        while let Some(response) = events.next().await {
            let response = match response {
                Ok(response) => response,
                Err(status) if should_reconnect(&status) => break,
                Err(status) => return Err(status.into()),
            };

            if response.reset {
                removing = None;
            }
            for event in response.events {
                let is_removing = match event.object {
                    Some(Object::Stack(summary)) => summary.stack.unwrap_or_default().removing,
                    Some(Object::Service(summary)) => summary.service.unwrap_or_default().removing,
                    // An event without an object reports a deletion.
                    _ if removing.as_ref() == Some(&event.id) => false,
                    _ => continue,
                };
                removing = is_removing.then_some(event.id);
            }

            if response.synced && removing.is_none() {
                return Ok(());
            }
        }

        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// The counts, the target state and the next start of a service. A change may print a new line.
type LineKey = (u64, u64, TaskState, Option<Timestamp>);

/// The progress output: bars on a terminal, plain lines elsewhere, or nothing if quiet.
enum Display {
    Live { all: MultiProgress, bars: BTreeMap<String, ProgressBar> },
    Lines { last: BTreeMap<String, LineKey> },
    None,
}

impl Display {
    fn new(is_quiet: bool) -> Self {
        if is_quiet {
            return Self::None;
        }
        if output::on_terminal() {
            return Self::Live { all: MultiProgress::new(), bars: BTreeMap::new() };
        }
        Self::Lines { last: BTreeMap::new() }
    }

    fn show(&mut self, services: &[ServiceProgress]) {
        for service in services {
            let ServiceProgress { name, up, desired, next_start_at, .. } = service;
            let progress = service.describe(SystemTime::now());
            match self {
                Self::Live { all, bars } => {
                    let bar = bars.entry(name.clone()).or_insert_with(|| add_bar(all, service));
                    bar.set_length(*desired);
                    bar.set_position(*up);
                    bar.set_message(match service.activity.as_str() {
                        "" => progress,
                        activity => format!("{progress} ({})", output::sanitize(activity)),
                    });
                }
                Self::Lines { last } => {
                    let key = (*up, *desired, service.state(), *next_start_at);
                    let has_changed = last.insert(name.clone(), key) != Some(key);
                    if has_changed && (up == desired || next_start_at.is_some()) {
                        output::note(format!("{name}: {progress}"));
                    }
                }
                Self::None => {}
            }
        }
    }

    /// Prints a message between progress updates.
    fn print(&self, line: String) {
        match self {
            // Print above the progress bars.
            Self::Live { all, .. } => drop(all.println(output::sanitize(line))),
            Self::Lines { .. } => output::note(line),
            Self::None => {}
        }
    }

    /// Leaves the last state on the screen.
    fn finish(&mut self) {
        if let Self::Live { bars, .. } = self {
            bars.values().for_each(ProgressBar::abandon);
        }
    }
}

fn add_bar(all: &MultiProgress, service: &ServiceProgress) -> ProgressBar {
    let bar = all.add(ProgressBar::new(service.desired));
    let style = ProgressStyle::with_template("{prefix:<24} {bar:20} {msg}");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar.set_prefix(output::sanitize(&service.name));
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rollback_that_has_started_is_announced() {
        for (state, expected) in [
            (StackRolloutState::RollingBack, Some("Rolling back shop to revision 3")),
            (StackRolloutState::RolledBack, Some("Rolling back shop to revision 3")),
            (StackRolloutState::RollbackFailed, None),
            (StackRolloutState::Failed, None),
        ] {
            let rollout =
                StackRollout { state: state.into(), previous_revision: 3, ..Default::default() };
            assert_eq!(rollback_line("shop", &rollout).as_deref(), expected, "{state:?}");
        }
    }

    #[test]
    fn timeout_names_the_duration_and_the_incomplete_services() {
        let awaited = ["db", "web"]
            .map(|name| AwaitedService { name: name.to_owned(), ..Default::default() });
        let message = |services| {
            timeout_message(
                Duration::from_secs(20),
                &awaited,
                &RolloutStatus { services, ..Default::default() },
            )
        };
        let progress = |name: &str, up| ServiceProgress {
            name: name.to_owned(),
            up,
            desired: 2,
            state: TaskState::Running.into(),
            ..Default::default()
        };
        assert_eq!(message(vec![]), "timed out after 20s waiting for db, web");
        assert_eq!(
            message(vec![progress("db", 2), progress("web", 1)]),
            "timed out after 20s waiting for web (1/2 running)"
        );
        assert_eq!(
            message(vec![ServiceProgress { running: 2, ..progress("web", 1) }]),
            "timed out after 20s waiting for web (1/2 updated, 2/2 running)"
        );
    }
}
