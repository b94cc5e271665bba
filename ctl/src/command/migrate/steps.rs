//! Performs the steps of a migration on Docker and Shoal.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use shoal_deploy::DeployState;
use shoal_proto::api::consequence::Consent;
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1::{
    ConsequenceKind, CreateNetworkRequest, DeployStackResponse, GetInfoResponse, GetStackRequest,
    ListContainersRequest, OpenStackRequest, RemoveStackRequest,
};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::container::Container;
use super::docker::{Docker, text};
use super::journal::{Journal, JournalFile};
use super::machine::{Engines, StackState, Step};
use super::survey::{self, MONITOR_PERIOD, Survey};
use super::volumes::{self, Transfer};
use super::{Migrate, fallback, images, listeners, originals};
use crate::client::Client;
use crate::command::stack::deploy_error;
use crate::stream_resume::with_retry;
use crate::ui::rollout_progress::{WaitOptions, watch_rollout};
use crate::ui::{closed_ports, confirm, output};

const REMOVAL_TIMEOUT: Duration = Duration::from_secs(600);
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often Docker's containers are checked while the stack starts.
const DOCKER_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The time of each container's last start, by container ID.
type StartTimes = BTreeMap<String, String>;

/// One run of `ctl migrate` for a project.
pub(super) struct Migration<'a> {
    pub(super) client: Client,
    pub(super) docker: Docker,
    pub(super) info: GetInfoResponse,
    pub(super) project: &'a str,
    pub(super) args: &'a Migrate,
    file: JournalFile,
    /// Handlers for SIGINT, SIGTERM and SIGHUP. `None` before [`Self::catch_signals`], and while a
    /// cancelable step uses them.
    signals: Option<[Signal; 3]>,
    survey: Option<Survey>,
    transfers: Vec<Transfer>,
    /// Set once this run has stopped Docker's containers.
    stopped: Option<StartTimes>,
    deployed: DeployStackResponse,
}

impl<'a> Migration<'a> {
    pub(super) fn new(
        client: Client,
        docker: Docker,
        info: GetInfoResponse,
        file: JournalFile,
        project: &'a str,
        args: &'a Migrate,
    ) -> Self {
        Self {
            client,
            docker,
            info,
            project,
            args,
            file,
            signals: None,
            survey: None,
            transfers: Vec::new(),
            stopped: None,
            deployed: DeployStackResponse::default(),
        }
    }

    /// Keeps signals from terminating the process. They then fail the next cancelable step.
    pub(super) fn catch_signals(&mut self) -> anyhow::Result<()> {
        let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
        let [interrupt, terminate, hangup] = kinds.map(signal);
        self.signals = Some([interrupt?, terminate?, hangup?]);
        Ok(())
    }

    pub(super) async fn print_result(&self) -> anyhow::Result<()> {
        let project = self.project;
        // Docker's ports ignore the host's firewall.
        closed_ports::report_stack(&self.client, project).await;
        let command = self.survey.as_ref().map_or("", |survey| survey.deploy_command.as_str());
        self.deployed.urls.iter().try_for_each(output::line)?;
        output::line(format!("Migrated {project}. Do not start it with Docker again."))?;
        output::line(format!("  To deploy changes:   {command}"))?;
        output::line(format!("  To return to Docker: ctl migrate --undo {project}"))
    }

    async fn perform(&mut self, step: Step, journal: &mut Journal) -> anyhow::Result<()> {
        let project = self.project;
        match step {
            Step::Plan => self.plan(journal).await?,
            Step::Copy => self.copy(journal).await?,
            Step::DisableRestart => {
                output::note("Disabling restart policies in Docker");
                originals::disable_restart(&self.docker, &journal.containers).await?;
            }
            Step::StopDocker => {
                output::note("Stopping Docker's containers");
                originals::stop(&self.docker, &journal.containers).await?;
                self.stopped = Some(start_times(&self.replicas().await?));
            }
            Step::CopyChanges => {
                output::note("Copying the last changes");
                let is_last_pass = true;
                volumes::copy_changes(&mut std::mem::take(&mut self.transfers), is_last_pass)
                    .await?;
                journal.copied_at = Some(jiff::Timestamp::now());
            }
            Step::CheckDocker => self.check_docker().await?,
            Step::Deploy => self.deploy().await?,
            Step::AwaitHealth => self.await_health(journal).await?,
            Step::Open => {
                output::note("Opening the ports");
                let request = OpenStackRequest { stack: project.to_owned() };
                with_retry(async || self.client.stacks.open_stack(request.clone()).await).await?;
            }
            Step::RemoveStack => self.remove_stack().await?,
            Step::RemoveCopies => self.remove_copies(journal).await?,
            Step::StartDocker => {
                output::note("Starting Docker's containers");
                originals::restore(&self.docker, &journal.containers).await?;
            }
        }
        Ok(())
    }

    /// Surveys the project, and asks the user to confirm the plan.
    async fn plan(&mut self, journal: &mut Journal) -> anyhow::Result<()> {
        let survey = survey::run(self, journal).await?;
        survey.plan.check(self.args.force)?;
        confirm::accept_without_force(&format!("migrate {}", self.project))?;

        journal.containers.clone_from(&survey.plan.containers);
        self.survey = Some(survey);
        self.catch_signals()
    }

    async fn remove_copies(&mut self, journal: &Journal) -> anyhow::Result<()> {
        let project = self.project;
        let all = volumes::list(&mut self.client).await?.into_iter();
        let copies = all.filter(|volume| volumes::is_copy_for(volume, project, &journal.volumes));
        let names: Vec<String> = copies.map(|volume| volume.name).collect();
        volumes::remove(&mut self.client, &self.info.node_id, &names).await
    }

    /// Returns the project's containers in Docker.
    pub(super) async fn replicas(&self) -> anyhow::Result<Vec<Container>> {
        let mut containers = self.docker.containers(Some(self.project)).await?;
        containers.retain(|container| container.project().is_some());
        Ok(containers)
    }

    /// Copies the images and volumes and creates the networks, while Docker's containers still run.
    async fn copy(&mut self, journal: &mut Journal) -> anyhow::Result<()> {
        let Survey { plan, loaded, .. } = self.survey.as_mut().context("no plan")?;
        let client = &mut self.client;

        output::note("Copying images");
        images::copy(client, &self.docker, &plan.images, &mut loaded.stack.spec).await?;

        output::note("Copying volumes");
        volumes::remove(client, &self.info.node_id, &plan.replaced).await?;
        for spec in &plan.networks {
            client
                .control
                .create_network(CreateNetworkRequest { spec: Some(spec.clone()) })
                .await?;
        }
        for request in &plan.attached {
            client.volumes.create_volume(request.clone()).await?;
        }

        for request in plan.copies.values() {
            self.transfers.push(Transfer::start(client, request.clone()).await?);
        }
        if self.transfers.len() > 1 {
            let is_last_pass = false;
            volumes::copy_changes(&mut self.transfers, is_last_pass).await?;
        }

        journal.volumes = plan.copies.keys().cloned().collect();
        self.record_docker(journal).await
    }

    /// Enters in the journal what can be seen only before Docker's containers stop.
    async fn record_docker(&self, journal: &mut Journal) -> anyhow::Result<()> {
        let Survey { plan, loaded, .. } = self.survey.as_ref().context("no plan")?;
        let containers = self.replicas().await?;
        ensure!(
            start_times(&containers).keys().eq(&plan.container_ids),
            "the project's containers have changed since the plan; run the command again"
        );
        journal.sources = fallback::sources(&containers);

        // An interrupted run may have stopped Docker's containers, so keep the ports that it saw.
        let mut recorded_ports = std::mem::take(&mut journal.listeners);
        for service in &loaded.stack.spec.services {
            let Some(spec) = &service.spec else { continue };
            let mut ports = recorded_ports
                .remove(&spec.name)
                .filter(|_| journal.is_interrupted())
                .unwrap_or_default();
            ports.extend(
                containers
                    .iter()
                    .filter(|container| container.service() == service.name)
                    .flat_map(listeners::of),
            );
            ports.retain(|port| {
                spec.ports.iter().any(|published| published.target_ports().contains(port))
            });
            if !ports.is_empty() {
                journal.listeners.insert(spec.name.clone(), ports);
            }
        }
        Ok(())
    }

    /// Fails if any of the project's containers runs in Docker, or was started or removed since
    /// this run stopped them.
    async fn check_docker(&self) -> anyhow::Result<()> {
        let containers = self.replicas().await?;
        if let Some(container) = containers.iter().find(|container| container.is_active()) {
            bail!(
                "{} was started again in Docker; disable what starts it, because only one engine \
                 may run {}",
                container.name(),
                self.project
            );
        }
        ensure!(
            self.stopped.as_ref().is_none_or(|before| *before == start_times(&containers)),
            "another program has started or removed containers of {} in Docker",
            self.project
        );
        Ok(())
    }

    async fn deploy(&mut self) -> anyhow::Result<()> {
        output::note(format!("Deploying stack {} with its ports closed", self.project));
        let Survey { plan, loaded, .. } = self.survey.as_mut().context("no plan")?;
        let external = loaded.stack.spec.volumes.iter().filter(|volume| volume.external);
        for volume in external.filter(|volume| plan.copies.contains_key(&volume.name)) {
            volumes::await_report(&self.client, &self.info.node_id, &volume.name).await?;
        }

        let state = DeployState::fetch(self.client.clone(), self.project.to_owned()).await?;
        let options = survey::deploy_options(&self.info);
        let mut client = self.client.accepting(survey::deploy_consent());
        // The plan has shown the notices and warnings.
        let deployed = shoal_deploy::deploy(
            &mut client,
            &loaded.source,
            &mut loaded.stack,
            &state,
            options,
            &drop,
        )
        .await;
        self.deployed = deployed.map_err(deploy_error)?;
        Ok(())
    }

    /// Waits until the stack is healthy and listens on its ports. Fails early if the project starts
    /// again in Docker.
    async fn await_health(&self, journal: &Journal) -> anyhow::Result<()> {
        output::note("Waiting for the stack to become healthy");
        let timeout = Some(self.args.timeout).filter(|timeout| !timeout.is_zero());
        let options = WaitOptions { timeout, monitor: MONITOR_PERIOD, quiet: false };
        let mut client = self.client.clone();
        let awaited = self.deployed.awaited.clone();

        let docker_restarted = async {
            loop {
                sleep(DOCKER_POLL_INTERVAL).await;
                if let Err(error) = self.check_docker().await {
                    break error;
                }
            }
        };

        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let healthy = async {
            let code =
                watch_rollout(&mut client, awaited, self.deployed.stack.as_ref(), options).await?;
            ensure!(code == ExitCode::SUCCESS, "interrupted");
            listeners::wait(&client, &self.info.node_id, &journal.listeners, deadline).await
        };

        tokio::select! {
            result = healthy => result,
            error = docker_restarted => Err(error),
        }
    }

    async fn remove_stack(&mut self) -> anyhow::Result<()> {
        let project = self.project;
        let request = RemoveStackRequest { stack: project.to_owned() };
        // Docker still has the data from which the stack's volumes were filled.
        let consent = Consent::default().with(ConsequenceKind::AnonymousVolume);
        let mut client = self.client.accepting(consent);
        match with_retry(async || client.control.remove_stack(request.clone()).await).await {
            Ok(_) => output::note(format!("Removing stack {project}")),
            Err(status) if status.code() == Code::NotFound => {}
            Err(status) => return Err(status.into()),
        }
        let deadline = Instant::now() + REMOVAL_TIMEOUT;
        while self.stack_state().await? != StackState::Absent || self.has_tasks().await? {
            ensure!(
                Instant::now() < deadline,
                "timed out waiting for the tasks of {project} to stop"
            );
            sleep(REMOVAL_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns whether a task of the stack runs here. The leader does not wait for a node that it
    /// considers down.
    async fn has_tasks(&mut self) -> anyhow::Result<bool> {
        let list =
            async || self.client.containers.list_containers(ListContainersRequest::default()).await;
        let running = with_retry(list).await?.into_inner().containers;
        Ok(running.iter().any(|container| {
            container.labels.get(STACK_LABEL).is_some_and(|stack| stack == self.project)
        }))
    }
}

fn start_times(containers: &[Container]) -> StartTimes {
    let entry = |container: &Container| {
        (container.id().to_owned(), text(&container.0["State"]["StartedAt"]).to_owned())
    };
    containers.iter().map(entry).collect()
}

impl Engines for Migration<'_> {
    fn project(&self) -> &str {
        self.project
    }

    fn is_exposed(&self) -> bool {
        self.survey.as_ref().is_some_and(|survey| survey.plan.is_exposed)
    }

    fn report(&self, error: &anyhow::Error) {
        output::print_error(error);
    }

    async fn save(&mut self, journal: &Journal) -> anyhow::Result<()> {
        self.file.write(journal)
    }

    async fn stack_state(&mut self) -> anyhow::Result<StackState> {
        let request = GetStackRequest { stack: self.project.to_owned() };
        match with_retry(async || self.client.stacks.get_stack(request.clone()).await).await {
            Ok(found) => Ok(match found.into_inner().stack.and_then(|stack| stack.cutover) {
                Some(_) => StackState::Closed,
                None => StackState::Open,
            }),
            Err(status) if status.code() == Code::NotFound => Ok(StackState::Absent),
            Err(status) => Err(status.into()),
        }
    }

    async fn run(&mut self, step: Step, journal: &mut Journal) -> anyhow::Result<()> {
        // Only these steps may be canceled. Any other step could still take effect after its
        // cancellation, and race with the recovery.
        let is_cancelable = matches!(step, Step::Copy | Step::CheckDocker | Step::AwaitHealth);
        // Move the handlers out of `self` during the step, because `perform` borrows all of it.
        let Some(mut signals) = self.signals.take_if(|_| is_cancelable) else {
            return Box::pin(self.perform(step, journal)).await;
        };
        let [interrupt, terminate, hangup] = &mut signals;
        let result = tokio::select! {
            biased;
            _ = interrupt.recv() => None,
            _ = terminate.recv() => None,
            _ = hangup.recv() => None,
            result = Box::pin(self.perform(step, journal)) => Some(result),
        };
        self.signals = Some(signals);
        result.context("interrupted")?
    }
}
