//! Runs the native builds for one Dockerfile and its outputs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use shoal_proto::spec::image_name;
use shoal_proto::v1::build_output::Kind;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::{BuildDone, BuildOutput, BuildProgress, BuildSpec};
use tokio::sync::OnceCell;
use tonic::Status;

use super::frontend::{Attrs, ClientDir, Options, apply_builtin_args};
use super::messages::control::SolveRequest;
use super::outputs::{self, INLINE_CACHE, Output};
use super::progress::{Reporter, Step};
use super::push::push;
use super::session::{ClientContext, Export, Session};
use super::{BuildKit, USE_BUILDKIT, unsupported};

/// The metadata key of the image ID.
pub(super) const IMAGE_ID: &str = "containerimage.config.digest";

/// A validated build that has not necessarily started.
pub(super) struct Job {
    buildkit: BuildKit,
    pub(super) spec: BuildSpec,
    session: Option<Session>,
    /// The contexts by name. The main context has the empty name.
    contexts: BTreeMap<String, ClientContext>,
    outputs: Vec<Output>,
    reporter: Reporter,
    /// The step that loaded the Dockerfile. Warnings must belong to a step.
    definition: Step,
    image: OnceCell<Result<BuildDone, Status>>,
    is_built: AtomicBool,
}

impl Job {
    /// Validates a build and fetches its Dockerfile.
    pub(super) async fn new(
        buildkit: &BuildKit,
        request: &SolveRequest,
        options: Options,
        reporter: &Reporter,
    ) -> Result<Self, Status> {
        let Options { mut spec, dockerfile, dirs, archives: mut contexts, mut warnings } = options;
        let is_main_context_a_dir = dirs.contains_key("");
        // For other contexts, buildx names a policy session even if there is no policy.
        let has_policy = !request.source_policy_session.is_empty() && is_main_context_a_dir;
        if has_policy || !request.source_policy.is_empty() || request.proxy_network {
            return Err(unsupported("build policies", USE_BUILDKIT));
        }

        apply_builtin_args(&mut spec)?;
        spec.entitlements.extend_from_slice(&request.entitlements);
        let outputs = outputs::parse(request, &mut spec, &mut warnings)?;
        let has_export = outputs.iter().any(|output| output.export.is_some());
        // Each export needs its own build, but an archive can be read only once.
        if has_export && outputs.len() > 1 && !contexts.is_empty() {
            let feature = "several outputs for a context from standard input";
            return Err(unsupported(feature, "build from a directory"));
        }

        for (context, dir) in dirs {
            let session = dir_session(buildkit, request, &dir).await?;
            let dir = ClientContext::Directory { session, name: dir.name, key: dir.key };
            contexts.insert(context, dir);
        }

        let definition =
            load_definition(buildkit, request, dockerfile, &mut spec, reporter).await?;
        for warning in warnings {
            definition.warn(warning).await;
        }
        definition.finish().await;

        let session = buildkit.session(&request.session).await?;
        Ok(Self {
            buildkit: buildkit.clone(),
            spec,
            session,
            contexts,
            outputs,
            reporter: reporter.clone(),
            definition,
            image: OnceCell::new(),
            is_built: AtomicBool::new(false),
        })
    }

    /// Builds and stores the image once, for the outputs and for all dependent targets.
    pub(super) async fn image(&self) -> Result<BuildDone, Status> {
        let mut tags = Vec::new();
        for output in &self.outputs {
            if output.kind == Kind::Image {
                tags.extend_from_slice(&output.names);
            }
        }
        self.image.get_or_init(|| self.build(Kind::Image, tags, None)).await.clone()
    }

    /// Produces all outputs, and returns the metadata of the result.
    pub(super) async fn export(&self) -> Result<Attrs, Status> {
        if self.outputs.is_empty() && !self.is_built.load(Ordering::Relaxed) {
            self.build(Kind::None, Vec::new(), None).await?;
        }

        let mut metadata = Attrs::new();
        let mut pushed = None;
        for output in &self.outputs {
            let (done, digest) = if output.kind == Kind::Image {
                let done = self.image().await?;
                pushed = self.publish(output, &done.id).await?.or(pushed);
                // buildx and Compose take the digest of a local image for its ID.
                (done.clone(), done.id)
            } else {
                let done = self.build(output.kind, output.names.clone(), output.export).await?;
                self.reporter.start("exporting to client".to_owned()).await.finish().await;
                (done.clone(), done.digest)
            };

            let names: Vec<_> =
                output.names.iter().map(|name| image_name::fully_qualified(name)).collect();
            for (key, value) in [
                (IMAGE_ID, done.id),
                ("containerimage.digest", pushed.clone().unwrap_or(digest)),
                ("image.name", names.join(",")),
            ] {
                if !value.is_empty() {
                    metadata.insert(key.to_owned(), value);
                }
            }
        }
        Ok(metadata)
    }

    /// Reports a stored image, and pushes it if requested. Returns its digest in the registry.
    async fn publish(&self, output: &Output, id: &str) -> Result<Option<String>, Status> {
        let step = self.reporter.start("exporting to image".to_owned()).await;
        step.note(format!("writing image {id}")).await;
        let mut digest = None;
        for name in &output.names {
            step.note(format!("naming to {}", image_name::fully_qualified(name))).await;
            if output.push {
                let client = self.buildkit.client();
                let session = self.session.as_ref();
                let pushed = push(client, session, name, output.by_digest, &step).await;
                digest = Some(step.check(pushed).await?);
            }
        }
        step.finish().await;
        Ok(digest)
    }

    /// Runs a native build, which has one output. Later builds reuse the steps of the first.
    async fn build(
        &self,
        kind: Kind,
        tags: Vec<String>,
        export: Option<Export>,
    ) -> Result<BuildDone, Status> {
        let output = Some(BuildOutput { kind: kind.into() });
        let mut spec = BuildSpec { tags, output, ..self.spec.clone() };
        let is_repeated = self.is_built.load(Ordering::Relaxed);
        if is_repeated {
            spec.no_cache = false;
            spec.pull = false;
            spec.no_cache_filter.clear();
            spec.cache_to.retain(|cache| cache == INLINE_CACHE);
        }

        let mut updates = self.start(spec, export).await?;
        let mut steps = self.reporter.native_steps();
        let mut result = None;
        while let Some(update) = updates.next().await {
            match update?.progress {
                Some(Progress::Step(step)) => steps.update(step).await,
                Some(Progress::Log(log)) => steps.log(log).await,
                Some(Progress::Warning(warning)) if !is_repeated => {
                    let text = match warning.line {
                        0 => warning.message,
                        line => format!("{}: {} (line {line})", warning.rule, warning.message),
                    };
                    self.definition.warn(text).await;
                }
                Some(Progress::Done(done)) => result = Some(done),
                _ => {}
            }
        }

        self.is_built.store(true, Ordering::Relaxed);
        result.ok_or_else(|| Status::aborted("the build ended without a result"))
    }

    /// Starts a native build. Dropping the stream cancels it.
    pub(super) async fn start(
        &self,
        spec: BuildSpec,
        export: Option<Export>,
    ) -> Result<BoxStream<'static, Result<BuildProgress, Status>>, Status> {
        let mut client = self.buildkit.client();
        if let Some(session) = &self.session {
            return Ok(session.build(client, spec, self.contexts.clone(), export));
        }

        // Without a session, the only possible context is the request body, and nothing is
        // exported.
        let body = match (self.contexts.get(""), export) {
            (Some(ClientContext::Body(body)), None) => body.lock().take(),
            (None, None) if self.contexts.is_empty() => None,
            _ => return Err(no_session()),
        };
        let body = body.unwrap_or_else(|| stream::empty().boxed());
        Ok(client.builds.build(crate::build::requests(spec, body)).await?.into_inner().boxed())
    }
}

/// Starts the step that loads the Dockerfile. If the client has the file in `dir`, reads it into
/// `spec`.
async fn load_definition(
    buildkit: &BuildKit,
    request: &SolveRequest,
    dir: Option<ClientDir>,
    spec: &mut BuildSpec,
    reporter: &Reporter,
) -> Result<Step, Status> {
    let name = match spec.dockerfile_name.as_str() {
        "" => "Dockerfile".to_owned(),
        name => name.to_owned(),
    };
    let title = format!("[internal] load build definition from {name}");
    let step = reporter.start(title).await;

    if let Some(dir) = dir {
        let session = dir_session(buildkit, request, &dir).await?;
        let file = step.check(session.dockerfile(&dir.name, &name).await).await?;
        spec.dockerfile = Some(file.text);
        spec.ignore = file.ignore;
        spec.dockerfile_name = name;
    }
    Ok(step)
}

async fn dir_session(
    buildkit: &BuildKit,
    request: &SolveRequest,
    dir: &ClientDir,
) -> Result<Session, Status> {
    buildkit.session(dir.session.as_ref().unwrap_or(&request.session)).await?.ok_or_else(no_session)
}

fn no_session() -> Status {
    Status::invalid_argument("the build needs a session to exchange files with the client")
}
