//! Runs a native build whose inputs and output are on the client of a session.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use shoal_lock::Mutex;
use shoal_proto::v1::build_context::Source;
use shoal_proto::v1::build_input_request::Input;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_request::Request as Part;
use shoal_proto::v1::{BuildContext, BuildInput, BuildProgress, BuildSpec, ContextSelection};
use shoal_rpc::client::Client;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, Streaming};

use super::connection::{Call, Session, cannot, metadata, task_failed};
use super::context::{self, BuildInputs};
use super::dockerfile::exclude_patterns;
use super::export::Export;
use super::messages::BytesMessage;
use super::ssh::SshAgents;

const PULL_UPLOAD: &str = "/moby.upload.v1.Upload/Pull";
/// Number of messages that are buffered for the builder, and for an export.
const BACKLOG: usize = 4;

type Chunks = BoxStream<'static, Result<Bytes, Status>>;
type ExportTask = AbortOnDropHandle<Result<(), Status>>;

/// A build context that the client provides.
#[derive(Clone)]
pub(crate) enum ClientContext {
    /// The directory `name` of a session. `key` tells apart directories with the same shared key.
    Directory { session: Session, name: String, key: String },
    /// An archive from the build's session. It can be read once.
    Upload { url: String },
    /// An archive in the body of `POST /build`. It can be read once.
    Body(Arc<Mutex<Option<BoxStream<'static, Vec<u8>>>>>),
}

impl ClientContext {
    fn to_native(&self) -> BuildContext {
        let source = match self {
            Self::Directory { session, name, key } => {
                Source::Listed(format!("{name} of {} {key}", session.shared_key))
            }
            Self::Upload { .. } | Self::Body(_) => Source::Sent(true),
        };
        BuildContext { source: Some(source) }
    }
}

impl Session {
    /// Runs a build and serves its requests. In `contexts`, the main context has the empty name.
    /// Without `export`, the stream includes the exported archive. Dropping it cancels the build.
    pub(crate) fn build(
        &self,
        client: Client,
        spec: BuildSpec,
        contexts: BTreeMap<String, ClientContext>,
        export: Option<Export>,
    ) -> BoxStream<'static, Result<BuildProgress, Status>> {
        let session = self.clone();
        Box::pin(async_stream::try_stream! {
            let mut build = Build::start(session, client, spec, contexts, export).await?;
            while let Some(progress) = build.next().await? {
                yield BuildProgress { progress: Some(progress) };
            }
        })
    }
}

struct Build {
    session: Session,
    contexts: BTreeMap<String, ClientContext>,
    /// The ignore file of the main context.
    ignore: Option<String>,
    no_cache: bool,
    inputs: BuildInputs,
    updates: Streaming<BuildProgress>,
    /// The tasks that serve the builder's requests. If one fails, the build fails.
    tasks: JoinSet<Result<(), Status>>,
    /// The transfers that wait for the bitmap of cached files, by name.
    transfers: BTreeMap<String, oneshot::Sender<Vec<u8>>>,
    ssh: SshAgents,
    /// A failed credential helper, which only matters if the build fails too.
    credentials_error: Arc<Mutex<Option<Status>>>,
    export: Option<Export>,
    /// The channel to the running export and its task, from the first chunk to the last.
    exporting: Option<(mpsc::Sender<Bytes>, ExportTask)>,
}

impl Build {
    async fn start(
        session: Session,
        mut client: Client,
        mut spec: BuildSpec,
        contexts: BTreeMap<String, ClientContext>,
        export: Option<Export>,
    ) -> Result<Self, Status> {
        if spec.ignore.is_none()
            && let Some(ClientContext::Directory { session, name, .. }) = contexts.get("")
        {
            spec.ignore = Some(session.ignore_file(name).await?);
        }
        for (name, context) in &contexts {
            if name.is_empty() {
                spec.context = Some(context.to_native());
            } else {
                spec.additional_contexts.insert(name.clone(), context.to_native());
            }
        }
        spec.on_demand = true;

        let (sender, requests) = mpsc::channel(BACKLOG);
        let inputs = BuildInputs(sender);
        let ignore = spec.ignore.clone();
        let no_cache = spec.no_cache;
        inputs.send(Part::Spec(spec)).await;
        let updates = client.builds.build(ReceiverStream::new(requests)).await?.into_inner();

        let mut tasks = JoinSet::new();
        for (name, context) in &contexts {
            let chunks = match context {
                ClientContext::Directory { .. } => continue,
                ClientContext::Upload { url } => pull(&session, url)?,
                ClientContext::Body(body) => read_body(body.lock().take())?,
            };
            tasks.spawn(upload(chunks, name.clone(), inputs.clone()));
        }

        Ok(Self {
            ssh: SshAgents::new(session.clone()),
            session,
            contexts,
            ignore,
            no_cache,
            inputs,
            updates,
            tasks,
            transfers: BTreeMap::new(),
            credentials_error: Arc::default(),
            export,
            exporting: None,
        })
    }

    /// Serves the builder until it reports progress for the caller.
    async fn next(&mut self) -> Result<Option<Progress>, Status> {
        loop {
            let update = tokio::select! {
                biased;
                () = self.session.closed() => {
                    return Err(Status::cancelled("the client closed its session"));
                }
                Some(result) = self.tasks.join_next() => {
                    result.unwrap_or_else(task_failed)?;
                    continue;
                }
                update = self.updates.message() => update,
            };
            let Some(update) = update.map_err(|status| self.explain(status))? else {
                return Ok(None);
            };

            match update.progress {
                Some(Progress::Input(request)) => self.provide(request.id, request.input)?,
                Some(Progress::CachedFiles(files)) => {
                    if let Some(transfer) = self.transfers.remove(&files.context) {
                        // `--no-cache` also finds a change that kept the size and mtime.
                        let _ = transfer.send(if self.no_cache { Vec::new() } else { files.bits });
                    }
                }
                Some(Progress::Ssh(request)) => {
                    let ssh = self.ssh.clone();
                    let inputs = self.inputs.clone();
                    self.tasks.spawn(async move {
                        if let Some(response) = ssh.respond(request).await {
                            inputs.send(Part::Ssh(response)).await;
                        }
                        Ok(())
                    });
                }
                // Skip empty chunks, which `export` would take for the end of the archive.
                Some(Progress::Archive(chunk)) if chunk.is_empty() => {}
                Some(Progress::Archive(chunk)) if self.export.is_some() => {
                    self.export(chunk).await?
                }
                Some(done @ Progress::Done(_)) if self.exporting.is_some() => {
                    self.export(Bytes::new()).await?;
                    return Ok(Some(done));
                }
                Some(progress) => return Ok(Some(progress)),
                None => {}
            }
        }
    }

    /// Appends the error of a failed credential helper, if any, to the build's error.
    fn explain(&self, status: Status) -> Status {
        let Some(cause) = self.credentials_error.lock().take() else { return status };
        let message = format!("{}\n{}", status.message(), cause.message());
        Status::with_details(status.code(), message, Bytes::copy_from_slice(status.details()))
    }

    /// Spawns a task that fetches `input` from the client and responds to the builder's request
    /// `id`.
    fn provide(&mut self, id: String, input: Option<Input>) -> Result<(), Status> {
        if let Some(Input::Context(selection)) = input {
            return self.sync(id, selection);
        }
        let session = self.session.clone();
        let ssh = self.ssh.clone();
        let inputs = self.inputs.clone();
        let credentials_error = Arc::clone(&self.credentials_error);

        self.tasks.spawn(async move {
            let mut response = BuildInput { id, ..BuildInput::default() };
            match input {
                Some(Input::SecretId(id)) => response.secret = session.secret(id).await?,
                Some(Input::SshId(id)) => response.has_ssh_agent = ssh.contains(&id).await,
                Some(Input::Registry(name)) => match session.registry_auth(&name).await {
                    Ok(auth) => response.registry_auth = auth,
                    Err(status) => *credentials_error.lock() = Some(status),
                },
                Some(Input::Context(_)) | None => {}
            }
            inputs.send(Part::Input(response)).await;
            Ok(())
        });
        Ok(())
    }

    /// Spawns a task that transfers the selected files of a directory context to the builder.
    fn sync(&mut self, id: String, selection: ContextSelection) -> Result<(), Status> {
        let context = self.contexts.get(&selection.name).cloned();
        let Some(ClientContext::Directory { session, name, .. }) = context else {
            return Err(Status::internal(format!("unknown context {:?}", selection.name)));
        };

        let ignore = self.ignore.clone().filter(|_| selection.name.is_empty());
        let (sender, cached) = oneshot::channel();
        self.transfers.insert(id.clone(), sender);
        let inputs = self.inputs.clone();

        self.tasks.spawn(async move {
            let ignore = match ignore {
                Some(text) => text,
                None => session.ignore_file(&name).await?,
            };
            let call =
                session.read_directory(&name, &selection.paths, &exclude_patterns(&ignore))?;
            context::sync(call, id, inputs, cached).await.map_err(transfer_failed)
        });
        Ok(())
    }

    /// Passes on a chunk of the exported archive. An empty chunk waits for the end of the export.
    async fn export(&mut self, chunk: Bytes) -> Result<(), Status> {
        let Some(export) = self.export else { return Ok(()) };
        // The export starts only now, because the client truncates its file when it is called.
        let (sender, task) = self.exporting.take().unwrap_or_else(|| {
            let (sender, chunks) = mpsc::channel(BACKLOG);
            let task = shoal_spawn::task(export.send(self.session.clone(), chunks));
            (sender, AbortOnDropHandle::new(task))
        });

        let is_last = chunk.is_empty();
        let is_sent = sender.send(chunk).await.is_ok();
        if is_sent && !is_last {
            self.exporting = Some((sender, task));
            return Ok(());
        }
        task.await.unwrap_or_else(task_failed)?;
        if is_last { Ok(()) } else { Err(Status::aborted("the client ended the export early")) }
    }
}

/// Reads the archive that the client offers as `http://buildkit-session/ID`.
fn pull(session: &Session, url: &str) -> Result<Chunks, Status> {
    let path = &url[url.rfind('/').unwrap_or(0)..];
    let call: Call<BytesMessage> = session.call(PULL_UPLOAD, metadata("urlpath", path)?);
    Ok(call.responses.map_ok(|message| message.data).boxed())
}

fn read_body(body: Option<BoxStream<'static, Vec<u8>>>) -> Result<Chunks, Status> {
    let body = body.ok_or_else(|| Status::failed_precondition("the context was already read"))?;
    Ok(body.map(|data| Ok(Bytes::from(data))).boxed())
}

async fn upload(mut chunks: Chunks, name: String, inputs: BuildInputs) -> Result<(), Status> {
    while let Some(data) = chunks.next().await {
        inputs.write(&name, data.map_err(transfer_failed)?).await;
    }
    inputs.end_archive(name).await;
    Ok(())
}

fn transfer_failed(cause: Status) -> Status {
    cannot("transfer the build context", &cause)
}
