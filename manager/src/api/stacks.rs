//! Handlers that deploy, plan, roll back and remove stacks.

use std::sync::Arc;
use std::time::SystemTime;

use shoal_core::access::Policy;
use shoal_core::clock_random::Context;
use shoal_core::consequence::ImageVolumes;
use shoal_core::deploy::{self, DeploySummary, RequestError};
use shoal_core::git_source;
use shoal_core::rules::lookup;
use shoal_core::rules::origin::Origin;
use shoal_core::stack::history::{self, PlanOptions, RollbackOptions};
use shoal_core::stack::{self, Action, Commit};
use shoal_core::store::{Changes, Conflict, StackRevision, Store};
use shoal_proto::StatusExt;
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{
    AwaitedService, ConsequenceKind, DeployStackRequest, DeployStackResponse, PlanStackRequest,
    PlanStackResponse, RemoveStackRequest, RemoveStackResponse, RenamedService,
    RollbackStackRequest, RollbackStackResponse, RolloutOptions, SecretChoice, StackSource,
};
use tokio::sync::Semaphore;
use tonic::Status;

use super::consent::Intent;
use super::error::{denied_status, deploy_status, not_found, with_source_path};
use super::platforms::{FoundImages, RequestedService};
use super::stack_history::find_revision;
use super::{Api, secrets_configs, stack_size};
use crate::raft::ProposeError;
use crate::random;

/// Limits the plans that are computed at once, because each runs the scheduler.
pub(super) static PLANS: Semaphore = Semaphore::const_new(1);

/// A change to a whole stack, which can be committed or planned.
pub(super) enum StackChange {
    Deploy(Box<DeployStackRequest>),
    Rollback {
        target: Arc<StackRevision>,
        source: Option<Box<StackSource>>,
        expected: u64,
        request: RollbackStackRequest,
    },
}

impl StackChange {
    pub(super) fn stack(&self) -> &str {
        match self {
            Self::Deploy(request) => request.spec.as_ref().map_or("", |spec| &spec.name),
            Self::Rollback { target, .. } => &target.snapshot.name,
        }
    }

    fn services(&self) -> Vec<RequestedService<'_>> {
        let (stack, logins) = match self {
            Self::Deploy(request) => (request.spec.as_ref(), Some(&request.registry_auths)),
            Self::Rollback { target, .. } => (Some(&target.snapshot), None),
        };
        let specs =
            stack.into_iter().flat_map(|stack| &stack.services).flat_map(|service| &service.spec);
        specs.map(|spec| (spec, logins.and_then(|all| all.get(&spec.name)).cloned())).collect()
    }

    fn source(&self) -> Option<&StackSource> {
        match self {
            Self::Deploy(request) => request.source.as_ref(),
            Self::Rollback { source, .. } => source.as_deref(),
        }
    }

    /// Returns the volumes of the images to review. A rollback has none: it returns to an image and
    /// mounts that have run together, and must not wait for a registry.
    pub(super) fn image_volumes<'a>(&self, images: &'a FoundImages) -> Option<&'a ImageVolumes> {
        matches!(self, Self::Deploy(_)).then_some(&images.volumes)
    }

    /// Returns `intent` with the origin and the consent that the request's fields imply.
    pub(super) fn intent(&self, mut intent: Intent) -> Intent {
        if let Self::Deploy(request) = self {
            intent.admission_ticket.clone_from(&request.admission_ticket);
        }

        let mut accept_if = |is_accepted: bool, kind| {
            if is_accepted {
                intent.consent = intent.consent.with(kind);
            }
        };
        match self {
            // The source's approval takes the place of consent.
            Self::Deploy(request) if request.git_sync != 0 => {
                intent.call.origin = Origin::GitSync;
                intent.consent = Consent::all();
            }
            Self::Deploy(request) => {
                accept_if(request.remove_mirrors, ConsequenceKind::MirrorRemoval);
                accept_if(request.relocate_paths, ConsequenceKind::OtherData);
                intent.abandoned_paths.clone_from(&request.abandoned_paths);
            }
            Self::Rollback { request, .. } => {
                let replaces_secrets = request.secrets() == SecretChoice::Replace;
                accept_if(replaces_secrets, ConsequenceKind::RevertedVariable);
                if request.after_failure {
                    intent.call.origin = Origin::AutomaticRollback;
                }
            }
        }
        intent
    }

    /// Adds the deploy or rollback to `changes`, and commits nothing.
    fn decide(
        &self,
        store: &Store,
        consent: Consent,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Result<DeploySummary, Status> {
        match self {
            Self::Deploy(request) => decide_deploy(store, request, consent, context, changes),
            Self::Rollback { target, expected, request, .. } => {
                check_revision(store, self.stack(), Some(*expected))?;
                decide_rollback(store, target, *expected, request, consent, context, changes)
            }
        }
    }
}

/// Adds everything that `request` deploys to `changes`, or refuses the request.
fn decide_deploy(
    store: &Store,
    request: &DeployStackRequest,
    consent: Consent,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<DeploySummary, Status> {
    let summary = deploy::decide_deploy(store, request, consent, context, changes)
        .map_err(|error| request_status(request, error))?;
    stack_size::check_growth(store, changes)?;

    let name = request.spec.as_ref().map_or("", |spec| &spec.name);
    check_revision_or_repeat(store, name, request, changes)?;
    Ok(summary)
}

fn request_status(request: &DeployStackRequest, error: RequestError) -> Status {
    match error {
        RequestError::MissingSpec => Status::invalid_argument(error.to_string()),
        RequestError::Cutover(error) => Status::failed_precondition(error.to_string()),
        RequestError::Deploy(error) => {
            let path = request.spec.as_ref().and_then(|spec| error.source_path(spec));
            with_source_path(path, deploy_status(error))
        }
    }
}

/// Adds the return to `target` to `changes`. The stack is at revision `current`.
fn decide_rollback(
    store: &Store,
    target: &StackRevision,
    current: u64,
    request: &RollbackStackRequest,
    consent: Consent,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<DeploySummary, Status> {
    if !request.after_failure && !request.dry_run {
        let names = history::changed_secrets(store, target);
        if let Err(error) =
            deploy::check_secret_rollback(names, target.id.number, request.secrets())
            && !error.is_answered_by(consent)
        {
            return Err(deploy_status(error).with_detail("current", &current.to_string()));
        }
    }

    let options = RollbackOptions {
        after_failure: request.after_failure,
        skip_jobs: request.skip_jobs,
        keep_secrets: request.secrets() == SecretChoice::Keep,
        drop_access_rules: consent.covers(ConsequenceKind::PublicRoute),
    };
    history::roll_back(store, target, options, context, changes).map_err(deploy_status)
}

/// Checks the expected revision, but accepts a request that has already been committed. A client
/// repeats its request if the leader failed before it responded.
fn check_revision_or_repeat(
    store: &Store,
    name: &str,
    request: &DeployStackRequest,
    changes: &Changes,
) -> Result<(), Status> {
    let Err(mismatch) = check_revision(store, name, request.expected_revision) else {
        return Ok(());
    };

    let next = request.expected_revision.map(|expected| expected.saturating_add(1));
    let is_repeated = check_revision(store, name, next).is_ok()
        && history::is_repeated(store, name, request.source.as_ref(), changes);
    if is_repeated { Ok(()) } else { Err(mismatch) }
}

pub(super) fn check_revision(
    store: &Store,
    name: &str,
    expected: Option<u64>,
) -> Result<(), Status> {
    let found = store.stack_by_name(name).map_or(0, |stack| stack.revision);
    match expected {
        Some(expected) if expected != found => Err(Status::aborted(format!(
            "stack {name} is at revision {found}, but revision {expected} was expected; review \
             its history and try again"
        ))),
        _ => Ok(()),
    }
}

pub(super) fn conflict_status(conflict: Conflict) -> Status {
    ProposeError::Conflict(conflict).into()
}

pub(super) fn response(
    store: &Store,
    name: &str,
    summary: DeploySummary,
    undo: Option<u64>,
) -> Result<DeployStackResponse, Status> {
    let stack = lookup::stack(store, name).map_err(not_found)?;
    let mut active = stack::rollout::awaited_services(store, stack, &summary);
    if let Some(rollout) = stack.rollout.as_ref().filter(|rollout| rollout.is_active()) {
        active.retain(|service| !rollout.already_failing.contains(&service.name));
    }
    let awaited = active.into_iter().map(|service| AwaitedService {
        id: service.id,
        name: service.name,
        spec_version: service.spec_version,
        job_iteration: service.job_iteration,
        since: Some(stack.meta.updated_at),
        // An update that was paused earlier fails the deploy too: the service does not match it.
        paused: false,
        stopped: false,
    });
    let awaited = awaited.collect();
    let renamed = summary.renamed.into_iter().map(|(from, to)| RenamedService { from, to });

    Ok(DeployStackResponse {
        stack: Some(stack.wire_without_markers()),
        services: store.stack_services(stack.id).map(|service| (&**service).into()).collect(),
        created: summary.created,
        updated: summary.updated,
        removed: summary.removed,
        warnings: summary.warnings,
        notes: summary.notes,
        remedies: summary.remedies,
        orphaned_services: summary.orphaned,
        renamed: renamed.collect(),
        previous_revision: undo.unwrap_or(0),
        awaited,
        urls: shoal_core::ingress::stack_urls(store, stack.id),
    })
}

impl Api {
    pub(super) async fn deploy(
        &self,
        mut request: DeployStackRequest,
    ) -> Result<DeployStackResponse, Status> {
        let warning = self.complete_deploy(&mut request).await?;
        let mut deployed = self.commit_stack(StackChange::Deploy(Box::new(request))).await?;
        deployed.warnings.extend(warning);
        Ok(deployed)
    }

    /// Makes `request` ready to be decided. Returns a warning if its source is too large to store.
    pub(super) async fn complete_deploy(
        &self,
        request: &mut DeployStackRequest,
    ) -> Result<Option<String>, Status> {
        if let Some(spec) = &request.spec {
            // A newly created volume takes a moment to be reported.
            self.await_report(|store| deploy::missing_volume(store, spec).is_none()).await;
        }
        self.admit_sync(request).await?;
        Ok(history::limit_source(&mut request.source))
    }

    pub(super) async fn handle_rollback_stack(
        &self,
        request: RollbackStackRequest,
    ) -> Result<RollbackStackResponse, Status> {
        let store = self.store().await?;
        let stack = lookup::stack(&store, &request.stack).map_err(not_found)?;
        let number = match request.revision {
            0 => history::previous_revision(&store, stack).ok_or_else(|| {
                let message = format!("stack {} has no earlier revision to restore", request.stack);
                Status::failed_precondition(message)
            })?,
            number => number,
        };
        let target = Arc::clone(find_revision(&store, stack, number)?);

        let changed_secrets = history::changed_secrets(&store, &target);
        let expected = request.expected_revision.unwrap_or(stack.revision);
        let is_dry_run = request.dry_run;
        let reveal = request.reveal;
        let mut source = history::restored_source(&store, &target).map(Box::new);
        if request.secrets() == SecretChoice::Keep
            && let Some(source) = &mut source
        {
            history::keep_source_variables(&store, &target, source);
        }
        let change = StackChange::Rollback { target, source, expected, request };

        let (plan, deployed) = match is_dry_run {
            true => (self.plan_stack_change(change, reveal).await?.plan, None),
            false => (None, Some(self.commit_stack(change).await?)),
        };
        Ok(RollbackStackResponse { restored_revision: number, deployed, plan, changed_secrets })
    }

    pub(super) async fn look_up_stack_images(&self, change: &StackChange) -> FoundImages {
        let services = change.services();
        match change {
            StackChange::Deploy(_) => self.look_up_images(Some(change.stack()), services).await,
            StackChange::Rollback { .. } => self.look_up_platforms(services).await,
        }
    }

    /// Commits `change` in one transaction, with the stack's history and the start of its rollout.
    async fn commit_stack(&self, change: StackChange) -> Result<DeployStackResponse, Status> {
        let images = self.look_up_stack_images(&change).await;
        let api = self.with_intent(change.intent(self.intent.clone()));

        let volumes = change.image_volumes(&images);
        let committed = api.change_with_warnings(volumes, |store, context, changes| {
            self.decide_commit(store, (&change, &images), context, changes)
        });

        let (((mut summary, undo), warnings), store) = committed.await?;
        summary.warnings.splice(..0, warnings);
        response(&store, change.stack(), summary, undo)
    }

    /// Adds all that the commit of `change` writes to `changes`. Also returns the revision that undoes it.
    pub(super) fn decide_commit(
        &self,
        store: &Store,
        (change, images): (&StackChange, &FoundImages),
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Result<(DeploySummary, Option<u64>), Status> {
        let (mut summary, undo) = self.decide_stack(store, change, context, changes)?;
        self.check_stack_data(store, (change, images), &mut summary, context, changes)?;
        summary.warnings.extend(images.record(store, changes));
        self.update_git_source(store, change, &mut summary, context, changes)?;
        Ok((summary, undo))
    }

    /// Adds `change` to `changes` as a new revision. Also returns the revision that undoes it.
    pub(super) fn decide_stack(
        &self,
        store: &Store,
        change: &StackChange,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Result<(DeploySummary, Option<u64>), Status> {
        let summary = change.decide(store, self.intent.consent, context, changes)?;

        let deployer = self.user.as_ref().filter(|user| !user.is_admin());
        let action = match change {
            StackChange::Deploy(request) => Action::Deploy {
                options: request.rollout,
                access: deployer.map(|user| &user.access),
            },
            StackChange::Rollback { target, request, .. } => Action::Rollback {
                target,
                options: RolloutOptions { monitor: request.monitor, ..Default::default() },
                after_failure: request.after_failure,
            },
        };
        let commit = Commit {
            stack: change.stack(),
            action,
            source: change.source(),
            author: self.author(),
        };
        let undo =
            stack::commit(store, commit, &summary, context, changes).map_err(conflict_status)?;
        Ok((summary, undo))
    }

    /// Runs [`Self::check_data`] for a deploy or rollback, and adds its messages to `summary`.
    pub(super) fn check_stack_data(
        &self,
        store: &Store,
        (change, images): (&StackChange, &FoundImages),
        summary: &mut DeploySummary,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Result<(), Status> {
        let choice = match change {
            StackChange::Deploy(request) => request.volume_replicas(),
            // A rollback returns to replicas that have run together.
            StackChange::Rollback { .. } => shoal_proto::v1::VolumeReplicas::Shared,
        };
        let messages = self.check_data(store, images, choice, context, changes)?;
        deploy::check_orphaned_writers(store, &images.volumes, &summary.orphaned, changes)
            .map_err(deploy_status)?;
        summary.warnings.extend(messages.warnings);
        summary.notes.extend(messages.notes);
        Ok(())
    }

    /// Records a deploy with the stack's Git source, if it has one. A rollback suspends the source.
    fn update_git_source(
        &self,
        store: &Store,
        change: &StackChange,
        summary: &mut DeploySummary,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Result<(), Status> {
        if let StackChange::Deploy(request) = change {
            git_source::submit::record(store, request, summary, context, changes)
                .map_err(|error| self.source_status(error))?;
        } else {
            let warning =
                self.suspend_source(store, change.stack(), "rolled back", context, changes);
            summary
                .warnings
                .extend(warning.map(|warning| warning.into_text(&mut summary.remedies)));
        }
        Ok(())
    }

    pub(super) async fn handle_plan_stack(
        &self,
        request: PlanStackRequest,
    ) -> Result<PlanStackResponse, Status> {
        let PlanStackRequest { deploy, reveal, preview } = request;
        if let Some(preview) = preview {
            match deploy.unwrap_or_default() {
                deploy if deploy.git_sync == 0 => {
                    self.preview_deploy(deploy, preview.builds).await?
                }
                deploy => self.preview_sync(deploy, preview).await?,
            }
            return Ok(PlanStackResponse::default());
        }

        let mut deploy = Box::new(deploy.unwrap_or_default());
        self.admit_sync(&mut deploy).await?;

        let warning = history::limit_source(&mut deploy.source);
        let mut planned = self.plan_stack_change(StackChange::Deploy(deploy), reveal).await?;
        planned.plan.get_or_insert_default().warnings.extend(warning);
        Ok(planned)
    }

    /// Checks that the user may run `builds`, and then make the deploy that uses their images.
    async fn preview_deploy(
        &self,
        request: DeployStackRequest,
        builds: Vec<shoal_proto::v1::BuildSpec>,
    ) -> Result<(), Status> {
        let store = self.store().await?;
        let change = StackChange::Deploy(Box::new(request));
        git_source::submit::check_unmanaged(&store, change.stack())
            .map_err(|error| self.source_status(error))?;
        let Some(user) = self.user.clone().filter(|user| !user.is_admin()) else { return Ok(()) };

        let permit = PLANS.acquire().await;
        let api = self.clone();
        let checked = shoal_spawn::blocking(move || {
            let _permit = permit;
            let mut random = random::bits;
            let mut changes = Changes::default();
            let context = &mut Context { now: SystemTime::now(), random: &mut random };
            api.decide_stack(&store, &change, context, &mut changes)?;

            let policy = Policy::new(&store, &user.access).for_user(&user.author.user);
            let checked = policy.authorize_deploy(&builds, &mut changes);
            checked.map_err(|denied| denied_status(denied, &user))
        });
        checked.await.map_err(|_| Status::unavailable("the manager is shutting down"))?
    }

    /// Reports what committing `change` would do.
    async fn plan_stack_change(
        &self,
        change: StackChange,
        reveal: bool,
    ) -> Result<PlanStackResponse, Status> {
        let images = self.look_up_stack_images(&change).await;
        let permit = PLANS.acquire().await;
        let api = self.with_intent(change.intent(self.intent.clone()));
        let store = self.store().await?;

        let planned = shoal_spawn::blocking(move || {
            let _permit = permit;
            let mut random = random::bits;
            let mut changes = Changes::default();
            let context = &mut Context { now: SystemTime::now(), random: &mut random };
            let (mut summary, _) = api.decide_stack(&store, &change, context, &mut changes)?;
            api.check_stack_data(&store, (&change, &images), &mut summary, context, &mut changes)?;
            summary.warnings.extend(images.record(&store, &mut changes));
            api.check_changes(&store, &mut changes)?;
            let verdict = api.review(&store, &changes, change.image_volumes(&images))?;
            summary.warnings.splice(..0, verdict.warnings);
            summary.warnings.extend(api.turn_note(&store, &changes));

            let options = PlanOptions { source: change.source(), reveal };
            let mut planned =
                history::plan(&store, change.stack(), options, summary, context, &changes)
                    .map_err(conflict_status)?;
            planned.plan.get_or_insert_default().consequences = verdict.unaccepted;
            Ok::<_, Status>(planned)
        });
        planned.await.map_err(|_| Status::unavailable("the manager is shutting down"))?
    }

    pub(super) async fn handle_remove_stack(
        &self,
        request: RemoveStackRequest,
    ) -> Result<RemoveStackResponse, Status> {
        let name = request.stack;
        let removed = self.change_with_warnings(None, |store, context, changes| {
            let git_source = git_source::remove(store, &name, context, changes);
            if git_source && store.stack_by_name(&name).is_none() {
                return Ok(RemoveStackResponse { git_source, ..RemoveStackResponse::default() });
            }

            let stack = lookup::stack(store, &name).map_err(not_found)?;
            deploy::remove_stack(stack, context, changes);

            let services = store.stack_services(stack.id);
            let networks = store.stack_networks(stack.id);
            let (secrets, configs) = secrets_configs::stack_payload_names(store, stack.id);
            Ok(RemoveStackResponse {
                git_source,
                secrets,
                configs,
                services: services.map(|service| service.spec.name.clone()).collect(),
                networks: networks.map(|network| network.spec.name.clone()).collect(),
                warnings: Vec::new(),
            })
        });
        let ((response, warnings), _) = removed.await?;
        Ok(RemoveStackResponse { warnings, ..response })
    }
}
