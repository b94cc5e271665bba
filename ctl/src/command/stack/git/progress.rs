//! Follows a sync to its result, also across a leader change.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use shoal_proto::v1::{
    AwaitedService, GitSource, GitSourceState, GitSync, ListRoutesRequest, ListStacksRequest,
    Operation, OperationKind, WatchGitSyncRequest, WatchGitSyncResponse,
};
use tonic::{Status, Streaming};

use super::{answers, get, review, show, sources};
use crate::client::Client;
use crate::command::ingress::report_routes;
use crate::stream_resume::{should_reconnect, with_retry};
use crate::ui::rollout_progress::{
    EXIT_AWAITING_APPROVAL, RolloutFailed, WaitOptions, interrupted, watch_for_approval,
    watch_rollout,
};
use crate::ui::{closed_ports, output, port_conflicts, waits};

pub(super) const EXIT_CODES_HELP: &str = "Exits with 0 once the commit is deployed, with 2 if it only waits for approval, and otherwise with 1.";
/// Delay before reopening a stream that has ended without a result.
const REOPEN_INTERVAL: Duration = Duration::from_millis(500);
/// Number of failed attempts, about a minute's worth, after which a command stops waiting. A mistyped
/// image name looks like an image that is not pushed yet, for which the leader waits much longer.
const MAX_AWAITED_ATTEMPTS: u32 = 5;

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct ProgressArgs {
    /// Exit immediately instead of waiting for the sync
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Suppress the build log and the progress output
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

impl ProgressArgs {
    /// Waits for the sync that is due or running, and reports its result.
    pub(super) async fn wait(self, client: &mut Client, stack: &str) -> anyhow::Result<ExitCode> {
        if self.detach {
            return Ok(ExitCode::SUCCESS);
        }

        let observer = client.clone();
        let is_sync = |operation: &Operation| operation.kind() == OperationKind::Sync;
        let blockers = waits::report_blockers(&observer, stack, is_sync, output::note);
        tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Ok(interrupted()),
            result = Box::pin(self.follow(client, stack)) => result,
            never = Box::pin(blockers), if !self.quiet => match never {},
        }
    }

    async fn follow(self, client: &mut Client, stack: &str) -> anyhow::Result<ExitCode> {
        let follow = true;
        let mut reports = Reports::new(stack.to_owned(), follow);
        let mut previous = None;
        // The number of a sync whose rollout has failed, and the error that says how that ended.
        let mut failed_rollout = None;

        loop {
            // The rollout's display shows the waits. Those that queue up behind it are over.
            let Report { source, log, .. } = reports.next(client).await?;
            let state = source.state();
            let sync = source.sync.clone().unwrap_or_default();
            // Whether the state or the sync has changed since the previous report.
            let is_new = previous.replace((state, sync.number)) != Some((state, sync.number));
            let rollout_error =
                failed_rollout.as_ref().filter(|(number, _)| *number == sync.number);

            // In other states, the log belongs to an earlier sync.
            if !self.quiet && state == sync.state() && rollout_error.is_none() {
                // An attempt's log ends with its error, which is reported with the state.
                let lines = log.lines().take_while(|line| !line.starts_with("error: "));
                lines.map(output::plain).for_each(output::note);
            }

            match (state, rollout_error) {
                (GitSourceState::Deploying, _) if is_new => {
                    match show_rollout(client, &sync, self.quiet).await {
                        Ok(code) if code != ExitCode::SUCCESS => return Ok(code),
                        Err(error) if error.is::<RolloutFailed>() => {
                            failed_rollout = Some((sync.number, error));
                        }
                        // The source has the result, even if the progress cannot be shown.
                        _ => {}
                    }
                }
                (GitSourceState::Retrying, _) if sync.attempts >= MAX_AWAITED_ATTEMPTS => {
                    return Err(anyhow!(
                        "{}\nThe cluster keeps trying. Push a fix, or follow the sync with \"ctl \
                         stack source logs --follow {stack}\".",
                        show::explain(&source)
                    ));
                }
                (GitSourceState::Retrying, _) if is_new => {
                    output::note(format!("warning: {}", show::explain(&source)));
                }
                (GitSourceState::AwaitingApproval, _)
                    if sync.missing.is_some() && answers::can_ask() =>
                {
                    answers::ask(client, &source, Default::default()).await?;
                    reports = Reports::new(stack.to_owned(), follow);
                }
                (GitSourceState::Failed, Some((_, error))) => return Err(anyhow!("{error}")),
                _ if is_active(state) => {}
                _ => return report(client, &source, &sync).await,
            }
        }
    }
}

fn is_active(state: GitSourceState) -> bool {
    use GitSourceState::{Building, Deploying, Pending, Retrying};
    matches!(state, Pending | Building | Deploying | Retrying)
}

/// Displays the rollout of `sync` as a manual deploy does, with the logs of failed tasks. If
/// `is_quiet`, reports only that it needs an approval.
async fn show_rollout(
    client: &mut Client,
    sync: &GitSync,
    is_quiet: bool,
) -> anyhow::Result<ExitCode> {
    let stacks = client.list(ListStacksRequest::default()).await?;
    let stack = stacks
        .into_iter()
        .filter_map(|summary| summary.stack)
        .find(|stack| stack.id == sync.stack_id);
    let rollout = stack.as_ref().and_then(|stack| stack.rollout.as_ref());
    let Some(rollout) = rollout.filter(|rollout| rollout.number == sync.rollout_number) else {
        return Ok(ExitCode::SUCCESS);
    };

    let services = rollout.services.iter().map(|service| AwaitedService {
        id: service.id.clone(),
        name: service.name.clone(),
        spec_version: service.spec_version,
        job_iteration: service.job_iteration,
        since: rollout.started_at,
        ..AwaitedService::default()
    });
    if is_quiet {
        return watch_for_approval(client, services.collect(), stack.as_ref()).await;
    }
    watch_rollout(client, services.collect(), stack.as_ref(), WaitOptions::default()).await
}

async fn report(
    client: &mut Client,
    source: &GitSource,
    sync: &GitSync,
) -> anyhow::Result<ExitCode> {
    let stack = source.stack.clone();
    if source.state() == GitSourceState::Synced {
        for setting in &source.ineffective_settings {
            output::note(format!("warning: {}", setting.description));
        }
    }

    match source.state() {
        GitSourceState::Synced => {
            output::line(output::capitalized(&show::explain(source)))?;
            port_conflicts::report_stack(client, &stack).await;
            closed_ports::report_stack(client, &stack).await;
            let listed =
                client.ingress.list_routes(ListRoutesRequest { stack: stack.clone() }).await;
            let routes = listed.map(|listed| listed.into_inner().routes).unwrap_or_default();
            routes.iter().try_for_each(|route| output::line(&route.url))?;
            if !routes.is_empty() {
                report_routes(client, stack).await;
            }
            Ok(ExitCode::SUCCESS)
        }
        GitSourceState::AwaitingApproval if sync.missing.is_none() => {
            review::print(sync, get(client, &stack).await?.plan.as_ref())?;
            output::note(output::capitalized(&show::explain(source)));
            Ok(ExitCode::from(EXIT_AWAITING_APPROVAL))
        }
        // No sync has started yet.
        _ if sync.number == 0 => Err(anyhow!(
            "{}\nThe source was saved. Try again with \"ctl stack sync {stack}\", or remove it with \
             \"ctl stack source rm {stack}\".",
            show::explain(source)
        )),
        _ => Err(anyhow!(show::explain(source))),
    }
}

/// Implements `ctl stack source logs`.
pub(super) async fn print_log(client: &Client, stack: String, follow: bool) -> anyhow::Result<()> {
    let mut reports = Reports::new(stack, follow);
    loop {
        let Report { source, log, waits } = reports.next(client).await?;
        log.lines().chain(waits.lines()).map(output::plain).try_for_each(output::line)?;
        if !follow || !is_active(source.state()) {
            // A failure before the rollout is already in the log. The log ends before the rollout,
            // so print any other result from the source.
            let failed_before_rollout = source.sync.as_ref().is_some_and(|sync| {
                sync.state() == GitSourceState::Failed
                    && sync.rollout_number == 0
                    && !sync.unchanged
            });
            if !failed_before_rollout {
                output::lines(&output::capitalized(&show::explain(&source)))?;
            }
            return Ok(());
        }
    }
}

/// A source's state, and the lines that are new since the previous report.
struct Report {
    source: GitSource,
    log: String,
    waits: String,
}

/// A stream of a source's states that reconnects, and then skips the log that it has returned.
struct Reports {
    request: WatchGitSyncRequest,
    open: Option<Streaming<WatchGitSyncResponse>>,
    /// The number of the sync that `returned` belongs to.
    sync: u64,
    /// The log text that [`Self::next`] has returned for this sync.
    returned: String,
}

impl Reports {
    fn new(stack: String, follow: bool) -> Self {
        let request = WatchGitSyncRequest { stack, follow };
        Self { request, open: None, sync: 0, returned: String::new() }
    }

    async fn next(&mut self, client: &Client) -> Result<Report, Status> {
        loop {
            let is_replay = self.open.is_none();
            let stream = match &mut self.open {
                Some(stream) => stream,
                closed => {
                    let call = async || sources(client).watch_git_sync(self.request.clone()).await;
                    closed.insert(with_retry(call).await?.into_inner())
                }
            };
            match stream.message().await {
                Ok(Some(response)) => return Ok(self.skip_replay(response, is_replay)),
                Err(status) if !should_reconnect(&status) => return Err(status),
                Ok(None) | Err(_) => self.open = None,
            }
            tokio::time::sleep(REOPEN_INTERVAL).await;
        }
    }

    /// Returns the source and the new part of its log. The first response of a stream (`is_replay`)
    /// repeats the log that was already returned.
    fn skip_replay(&mut self, response: WatchGitSyncResponse, is_replay: bool) -> Report {
        let (source, mut log) = (response.source.unwrap_or_default(), response.log);
        let number = source.sync.as_ref().map_or(0, |sync| sync.number);
        if std::mem::replace(&mut self.sync, number) != number {
            self.returned.clear();
        }
        // A new leader has only the end of a long log. Then resume after the last line that
        // was returned.
        if is_replay && let Some(last) = self.returned.split_inclusive('\n').next_back() {
            let rest = log.strip_prefix(&self.returned).or_else(|| log.rsplit(last).next());
            log = rest.unwrap_or_default().to_owned();
        }
        self.returned += &log;
        Report { source, log, waits: response.waits }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reconnecting_repeats_the_log_only_for_a_new_sync() {
        let mut reports = Reports::new(String::new(), true);
        for (number, log, is_replay, shown) in [
            (1, "a\n", true, "a\n"),
            (1, "a\nb\n", false, "a\nb\n"),
            (1, "a\na\nb\nc\n", true, "c\n"),
            (1, "b\nc\nd\n", true, "d\n"),
            (2, "a\nd\n", true, "a\nd\n"),
        ] {
            let sync = Some(GitSync { number, ..GitSync::default() });
            let source = Some(GitSource { sync, ..GitSource::default() });
            let response =
                WatchGitSyncResponse { source, log: log.to_owned(), waits: String::new() };
            assert_eq!(reports.skip_replay(response, is_replay).log, shown);
        }
    }
}
