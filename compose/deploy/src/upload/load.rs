//! Parses an upload and completes it from the deployed stack.

use shoal_compose::{Errors, Stack};
use shoal_proto::v1::{ComposeProject, StackSource};
use shoal_rpc::client::Client;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tonic::Status;

use super::source::Upload;
use super::{ProjectService, limits, trial};
use crate::stored_source::fingerprint;
use crate::{DeployError, DeployState, ProjectSource};

/// The project directory of a stack that has never been deployed from a real directory.
const DIRECTORY: &str = "/uploaded-project";
/// `StackSpec::source` of a stack that has no other.
const SOURCE_ID: &str = "upload";
/// Stack size of the parser's thread. It must exceed the stack size of the trial.
pub(crate) const PARSER_STACK_BYTES: usize = 32 << 20;

/// Keeps parsing to one core.
pub(crate) static PARSER: Semaphore = Semaphore::const_new(1);

/// A project that is ready to be planned or deployed.
pub(super) struct Loaded {
    pub(super) upload: Upload,
    pub(super) stack: Stack,
    pub(super) state: DeployState,
}

/// An admitted upload.
pub(super) struct Loader {
    project: ComposeProject,
    /// The source of the deployed stack, once its name is known.
    deployed: StackSource,
    parser_limit: trial::ParserLimit,
    _admitted: OwnedSemaphorePermit,
    /// The permit to be processed, which a deploy gives up while it waits for another operation.
    pub(super) active: Option<OwnedSemaphorePermit>,
}

impl Loader {
    pub(super) async fn new(
        service: &ProjectService,
        project: Option<ComposeProject>,
    ) -> Result<Self, Status> {
        let project = project.filter(|project| !project.files.is_empty());
        let project =
            project.ok_or_else(|| Status::invalid_argument("the project has no files"))?;
        limits::check_project(&project)?;

        let [admitted, active] = service.admission.enter().await?;
        Ok(Self {
            project,
            deployed: StackSource { directory: DIRECTORY.to_owned(), ..StackSource::default() },
            parser_limit: service.parser_limit.clone(),
            _admitted: admitted,
            active: Some(active),
        })
    }

    /// Returns the directory against which the project's paths are resolved. It is never accessed.
    pub(super) fn directory(&self) -> &str {
        &self.deployed.directory
    }

    /// Makes the paths in a message relative, because the user does not see the directory.
    pub(super) fn shorten(&self, message: &str) -> String {
        crate::shorten_paths(self.directory(), message)
    }

    /// Loads the project as the stack `name`, or under its own name if `name` is empty.
    pub(super) async fn load(
        &mut self,
        client: &Client,
        mut name: String,
    ) -> Result<Loaded, DeployError> {
        if name.is_empty() {
            name = self.parse(String::new()).await?.1.spec.name;
        }

        let state = DeployState::fetch(client.clone(), name.clone()).await?;
        if let Some(deployed) =
            state.stack.source.as_ref().filter(|source| source.directory.starts_with('/'))
        {
            limits::check_path(&deployed.directory)?;
            self.deployed = deployed.clone();
        }

        let (upload, mut stack) = self.parse(name).await?;
        crate::read_files(&upload, &mut stack)?;
        check_builds(&upload, &stack)?;

        // The upload is a new version of the deployed files, so it removes what it deletes.
        stack.spec.source = match state.stack.source_id.as_str() {
            "" => SOURCE_ID.to_owned(),
            id => id.to_owned(),
        };
        Ok(Loaded { upload, stack, state })
    }

    /// Parses the project on a thread of its own, so that it cannot delay other calls.
    async fn parse(&self, name: String) -> Result<(Upload, Stack), DeployError> {
        let permit = PARSER.acquire().await;
        let source = StackSource { project: Some(self.project.clone()), ..self.deployed.clone() };
        let limit = self.parser_limit.clone();
        let (sender, result) = oneshot::channel();
        let thread = std::thread::Builder::new().name("compose".to_owned());
        let started = thread.stack_size(PARSER_STACK_BYTES).spawn(move || {
            let tried = trial::check(&name, &source, None, &limit).map_err(DeployError::from);
            drop(sender.send(tried.and_then(|()| Upload::parse(&name, source))));
            drop(permit);
        });
        started.map_err(|error| {
            Status::resource_exhausted(format!("cannot start the parser: {error}"))
        })?;
        result.await.map_err(|_| Status::internal("the parser failed"))?
    }
}

/// Fails unless every image was built for the deployed stack. An upload has no build contexts.
fn check_builds(upload: &Upload, stack: &Stack) -> Result<(), DeployError> {
    let mut errors = Errors::default();
    for build in stack
        .builds
        .iter()
        .filter(|build| upload.pinned_image(build, &fingerprint(build)).is_none())
    {
        errors.push(build.diagnostic(
            "cannot build a new or changed image from an upload; push the project to a repository \
             and use Deploy from Git, or replace the build section with an image",
        ));
    }
    errors.into_result(()).map_err(|errors| DeployError::InvalidBuild { errors })
}
