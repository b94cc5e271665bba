//! The `Projects` service, which validates, plans and deploys uploaded projects.
//!
//! It calls the API with the caller's permissions, as `ctl` would. An upload is untrusted: its paths
//! only select among its own files, and `limits` and [`trial`] bound what it may cost.

mod environment;
pub(crate) mod limits;
mod load;
mod proposal;
mod source;
pub mod trial;

use std::ops::ControlFlow;
use std::sync::Arc;

use shoal_compose::dotenv::StoredVariables;
use shoal_compose::{Diagnostic, Stack};
use shoal_lock::Mutex;
use shoal_proto::StatusExt;
use shoal_proto::api::operation::WAIT_KEY;
use shoal_proto::v1::projects_server::Projects;
use shoal_proto::v1::{
    DeployProjectRequest, DeployProjectResponse, DiagnosticSeverity, ParseVariablesRequest,
    ParseVariablesResponse, PlanProjectRequest, PlanProjectResponse, ProjectDiagnostic,
    ProjectOptions, ProposeEditRequest, ProposeEditResponse, ValidateProjectRequest,
    ValidateProjectResponse, VolumeReplicas,
};
use shoal_rpc::client::{Client, Presence, Wait};
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Request, Response, Status};

use crate::known_notices::KnownNotices;
use crate::pin_images::ResolvePolicy;
use crate::stored_source::relative;
use crate::stored_source::variables::hidden_values;
use crate::{DeployError, DeployOptions, DeployState, Event, Kept};
pub(crate) use environment::Environment;
use limits::Admission;
use load::{Loaded, Loader};
pub(crate) use load::{PARSER, PARSER_STACK_BYTES};

type Reply<T> = Result<Response<T>, Status>;

/// Serves uploaded projects.
pub struct ProjectService {
    admission: Admission,
    parser_limit: trial::ParserLimit,
}

impl ProjectService {
    /// Creates the service, which parses each project within `parser_limit`.
    #[must_use]
    pub fn new(parser_limit: trial::ParserLimit) -> Self {
        Self { admission: Admission::default(), parser_limit }
    }

    /// Runs `work` in its turn among the uploads, on a thread where it cannot delay other calls.
    async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Status> + Send + 'static,
    ) -> Reply<T> {
        let admission = self.admission.enter().await?;
        let parser = PARSER.acquire().await;
        let task = tokio::task::spawn_blocking(move || {
            let _permits = (admission, parser);
            work()
        });
        task.await.map_err(|error| Status::internal(error.to_string()))?.map(Response::new)
    }
}

#[tonic::async_trait]
impl Projects for ProjectService {
    async fn validate_project(
        &self,
        request: Request<ValidateProjectRequest>,
    ) -> Reply<ValidateProjectResponse> {
        let client = Client::of_caller(&request)?;
        let ValidateProjectRequest { stack, project } = request.into_inner();
        let mut loader = Loader::new(self, project).await?;
        Ok(Response::new(match loader.load(&client, stack).await {
            Ok(Loaded { stack, .. }) => ValidateProjectResponse {
                valid: true,
                diagnostics: convert_diagnostics(
                    &loader,
                    DiagnosticSeverity::Warning,
                    &stack.warnings,
                ),
                stack: stack.spec.name,
            },
            Err(error) => ValidateProjectResponse {
                diagnostics: error_diagnostics(&loader, error)?,
                ..Default::default()
            },
        }))
    }

    async fn plan_project(
        &self,
        request: Request<PlanProjectRequest>,
    ) -> Reply<PlanProjectResponse> {
        let mut client = Client::of_caller(&request)?;
        let PlanProjectRequest { stack, project, options, reveal } = request.into_inner();
        let mut loader = Loader::new(self, project).await?;
        let notes = Notes::default();

        let planned = async {
            let Loaded { upload, mut stack, state } = loader.load(&client, stack).await?;
            let options = deploy_options(options, &stack, &state)?;
            let events = |event| notes.add(event);
            let options = DeployOptions { reveal, ..options };
            let mut plan =
                crate::plan(&mut client, &upload, &mut stack, &state, options, &events).await?;
            plan.warnings.extend(
                hidden_values(&upload).iter().map(|warning| loader.shorten(&warning.message)),
            );
            let warnings = KnownNotices::new(&state.stack).new_warnings(&stack.warnings);
            Ok::<_, DeployError>((plan, warnings))
        };
        let planned = planned.await;

        Ok(Response::new(match planned {
            Ok((mut plan, warnings)) => {
                notes.report(&loader, &mut plan.warnings, &mut plan.notes);
                let diagnostics =
                    convert_diagnostics(&loader, DiagnosticSeverity::Warning, &warnings);
                PlanProjectResponse { plan: Some(plan), diagnostics }
            }
            Err(error) => {
                PlanProjectResponse { plan: None, diagnostics: error_diagnostics(&loader, error)? }
            }
        }))
    }

    async fn deploy_project(
        &self,
        request: Request<DeployProjectRequest>,
    ) -> Reply<DeployProjectResponse> {
        let mut client = Client::of_caller(&request)?;
        let caller = request.extensions().get::<Presence>().cloned();
        let has_ticket = request.metadata().contains_key(WAIT_KEY);
        let DeployProjectRequest { stack, project, options } = request.into_inner();
        let mut loader = Loader::new(self, project).await?;

        let notes = Arc::new(Notes::default());
        // A caller with a ticket shows the wait to its user, and repeats the call itself.
        if !has_ticket {
            let active = Mutex::new(loader.active.take());
            let waiter = Waiter { caller, active, notes: Arc::clone(&notes) };
            client = client.on_wait(move |wait| waiter.observe(wait));
        }

        let loaded = loader.load(&client, stack).await;
        let Loaded { upload, mut stack, state } =
            loaded.map_err(|error| to_status(&loader, error))?;

        let options = deploy_options(options, &stack, &state)?;
        let events = |event| notes.add(event);
        let deployed =
            crate::deploy(&mut client, &upload, &mut stack, &state, options, &events).await;
        let mut deployed = deployed.map_err(|error| to_status(&loader, error))?;

        notes.report(&loader, &mut deployed.warnings, &mut deployed.notes);
        let warnings = KnownNotices::new(&state.stack).new_warnings(&stack.warnings);
        let diagnostics = convert_diagnostics(&loader, DiagnosticSeverity::Warning, &warnings);
        Ok(Response::new(DeployProjectResponse { deployed: Some(deployed), diagnostics }))
    }

    async fn parse_variables(
        &self,
        request: Request<ParseVariablesRequest>,
    ) -> Reply<ParseVariablesResponse> {
        let text = request.into_inner().text;
        let parse = move || match StoredVariables::parse("variables", &text) {
            Ok(StoredVariables { values, templates }) => {
                Ok(ParseVariablesResponse { values, templates })
            }
            Err(error) => Err(Status::invalid_argument(error.to_string())),
        };
        self.compute(parse).await
    }

    async fn propose_edit(
        &self,
        request: Request<ProposeEditRequest>,
    ) -> Reply<ProposeEditResponse> {
        let request = request.into_inner();
        self.compute(move || proposal::propose(request)).await
    }
}

pub(crate) fn deploy_options(
    options: Option<ProjectOptions>,
    stack: &Stack,
    state: &DeployState,
) -> Result<DeployOptions, Status> {
    let options = options.unwrap_or_default();
    let resolve =
        if options.resolve_images { ResolvePolicy::Always } else { ResolvePolicy::of(stack)? };
    Ok(DeployOptions {
        cutover: None,
        resolve,
        rollout: options.rollout,
        secrets: options.secrets(),
        prune: options.prune,
        relocate_paths: false,
        remove_mirrors: options.remove_mirrors,
        keep_stopped: options.keep_stopped,
        kept: Kept::of(&options),
        files: options.files.clone().unwrap_or_default(),
        volume_replicas: VolumeReplicas::Unspecified,
        send_credentials: false,
        is_upload: true,
        reveal: false,
        // What the upload omits was taken from this revision.
        expected_revision: options.expected_revision.or(Some(state.stack.revision)),
    })
}

/// Follows the waits of a deploy whose caller has sent no ticket. A caller with a ticket gets the
/// leader's `WAITING` response instead, and repeats the upload.
struct Waiter {
    caller: Option<Presence>,
    /// Released at the first wait, so that the wait does not delay the uploads of other stacks.
    active: Mutex<Option<OwnedSemaphorePermit>>,
    notes: Arc<Notes>,
}

impl Waiter {
    /// Notes the wait, and ends it if the caller has disconnected.
    fn observe(&self, wait: Wait<'_>) -> ControlFlow<()> {
        if self.caller.as_ref().is_some_and(Presence::has_ended) {
            return ControlFlow::Break(());
        }

        *self.active.lock() = None;
        self.notes.add_once(Event::Waited { message: wait.message.to_owned() });
        ControlFlow::Continue(())
    }
}

/// Collects events as the warnings and notes of a response.
#[derive(Default)]
struct Notes(Mutex<Vec<Event>>);

impl Notes {
    fn add(&self, event: Event) {
        self.0.lock().push(event);
    }

    fn add_once(&self, event: Event) {
        let mut events = self.0.lock();
        if !events.contains(&event) {
            events.push(event);
        }
    }

    fn report(&self, loader: &Loader, warnings: &mut Vec<String>, notes: &mut Vec<String>) {
        for event in self.0.lock().drain(..) {
            let text = loader.shorten(&crate::event::EventText(&event).to_string());
            if event.is_warning() { warnings.push(text) } else { notes.push(text) }
        }
    }
}

fn convert_diagnostics(
    loader: &Loader,
    severity: DiagnosticSeverity,
    all: &[Diagnostic],
) -> Vec<ProjectDiagnostic> {
    let number = |value: usize| u32::try_from(value.max(1)).unwrap_or(u32::MAX);
    let converted = all.iter().map(|diagnostic| ProjectDiagnostic {
        severity: severity.into(),
        file: relative(loader.directory(), &diagnostic.file),
        line: number(diagnostic.line),
        column: number(diagnostic.column),
        message: loader.shorten(&diagnostic.message),
    });
    converted.collect()
}

/// Returns the diagnostics of an error, or a status if the error has no source location.
fn error_diagnostics(
    loader: &Loader,
    error: DeployError,
) -> Result<Vec<ProjectDiagnostic>, Status> {
    match error {
        DeployError::InvalidProject { errors } | DeployError::InvalidBuild { errors } => {
            Ok(convert_diagnostics(loader, DiagnosticSeverity::Error, errors.as_slice()))
        }
        // A diagnostic cannot carry the remedy, which lies outside the project's files.
        DeployError::Rejected { status, .. } if is_reserved(&status) => Err(*status),
        DeployError::Rejected { shown, .. } => {
            Ok(convert_diagnostics(loader, DiagnosticSeverity::Error, &[*shown]))
        }
        DeployError::Rpc(status) => Err(status),
        other => Err(Status::failed_precondition(loader.shorten(&other.to_string()))),
    }
}

/// Returns whether `status` refuses a host name or port that another stack has reserved.
fn is_reserved(status: &Status) -> bool {
    status.detail("remedy").is_some_and(|kind| kind == "RELEASE_RESERVATION")
}

fn to_status(loader: &Loader, error: DeployError) -> Status {
    // The message travels in a header, which clients limit to 8 KiB.
    const MAX_LISTED: usize = 2;
    let found = match error_diagnostics(loader, error) {
        Ok(found) => found,
        Err(status) => return status,
    };
    let lines = found.iter().take(MAX_LISTED).map(|problem| {
        format!("{}:{}:{}: {}", problem.file, problem.line, problem.column, problem.message)
    });
    let more = (found.len() > MAX_LISTED).then(|| format!("and {} more", found.len() - MAX_LISTED));
    Status::invalid_argument(lines.chain(more).collect::<Vec<_>>().join("\n"))
}
