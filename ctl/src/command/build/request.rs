//! Runs one build request against the agent.

use std::thread;

use anyhow::bail;
use shoal_deploy::build::ProgressSender;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_request::Request;
use shoal_proto::v1::builds_client::BuildsClient;
use shoal_proto::v1::{BuildDone, BuildOutput, BuildRequest, BuildSpec, BuildSsh};
use shoal_rpc::client::{Client, Transport};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::context::{Contexts, Source};
use super::export::Sink;
use super::pack;
use super::run::{Destination, Job};
use super::ssh_forwarding::SshAgents;

/// Capacity of the request channel, in messages.
const CHANNEL_CAPACITY: usize = 8;

/// Runs a build and forwards its progress. Dropping the future cancels the build.
///
/// # Errors
///
/// Returns the agent's error as a [`Status`], or a local I/O error.
pub(super) async fn run_build(
    mut client: Client,
    number: usize,
    job: Job,
    destination: Destination,
    events: ProgressSender,
) -> anyhow::Result<BuildDone> {
    let mut sink = Sink::open(&destination.export.target, &destination.untrusted)?;
    let mut spec = job.spec;
    spec.output = Some(BuildOutput { kind: destination.export.kind.into() });
    let mut ssh = SshAgents::open(&job.ssh)?;
    spec.ssh = job.ssh.into_keys().map(|id| BuildSsh { id }).collect();

    // A streamed archive cannot be replayed, so upload all contexts on the first attempt.
    let mut upload = client.is_remote
        || job.contexts.values().any(|source| matches!(source, Source::Archive(_)));
    let done = loop {
        let attempt = Attempt {
            builds: &mut client.builds,
            ssh: &mut ssh,
            spec: &spec,
            contexts: &job.contexts,
            upload,
        };
        match attempt.run(&mut sink, &events, number).await? {
            Some(done) => break done,
            None => upload = true,
        }
    };

    sink.finish().await?;
    Ok(done)
}

struct Attempt<'a> {
    builds: &'a mut BuildsClient<Transport>,
    ssh: &'a mut SshAgents,
    spec: &'a BuildSpec,
    contexts: &'a Contexts,
    /// Whether directories are uploaded instead of read in place by the agent.
    upload: bool,
}

impl Attempt<'_> {
    /// Runs one attempt. Returns `None` if the agent cannot access the directories directly, so
    /// that they must be uploaded.
    async fn run(
        self,
        sink: &mut Sink,
        events: &ProgressSender,
        number: usize,
    ) -> anyhow::Result<Option<BuildDone>> {
        let (requests, stream) = mpsc::channel(CHANNEL_CAPACITY);
        let spec = Request::Spec(self.request()?);
        requests.send(BuildRequest { request: Some(spec) }).await?;

        let (upload_error_tx, upload_error_rx) = oneshot::channel();
        let (cached_files_tx, cached_files_rx) = std::sync::mpsc::channel();
        if self.upload {
            let contexts = self.contexts.clone();
            let is_fresh = self.spec.no_cache;
            let requests = requests.clone();
            // The thread is detached so that Ctrl-C works while it is blocked on stdin.
            thread::spawn(move || {
                if let Err(error) = pack::send(&contexts, &requests, &cached_files_rx, is_fresh) {
                    // If the receiver is closed, the build has already finished.
                    let _ = upload_error_tx.send(error);
                }
            });
        }

        let mut has_begun = false;
        let work = async {
            let mut steps = self.builds.build(ReceiverStream::new(stream)).await?.into_inner();
            while let Some(step) = steps.message().await? {
                has_begun = true;
                match step.progress {
                    Some(Progress::Archive(piece)) => sink.write(&piece)?,
                    Some(Progress::CachedFiles(files)) => drop(cached_files_tx.send(files)),
                    Some(Progress::Ssh(request)) => {
                        if let Some(response) = self.ssh.respond(request).await {
                            let request = Some(Request::Ssh(response));
                            // If the stream is closed, its status follows.
                            let _ = requests.send(BuildRequest { request }).await;
                        }
                    }
                    Some(Progress::Done(done)) => {
                        events.send((number, Progress::Done(done.clone()))).await?;
                        return Ok(done);
                    }
                    Some(progress) => events.send((number, progress)).await?,
                    None => {}
                }
            }
            bail!("the agent closed the build stream without a result")
        };

        let result = tokio::select! {
            biased;
            Ok(error) = upload_error_rx => return Err(error),
            result = work => result,
        };

        let needs_upload = |error: &anyhow::Error| {
            let status = error.downcast_ref::<Status>();
            status.is_some_and(|status| status.code() == Code::FailedPrecondition)
        };
        match result {
            Err(error) if !self.upload && !has_begun && needs_upload(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    fn request(&self) -> anyhow::Result<BuildSpec> {
        let mut spec = self.spec.clone();
        // Always read `.dockerignore` on the client. If that fails, the agent reports the error
        // when the build needs the directory.
        if let Some(Source::Dir(dir)) = self.contexts.get("") {
            spec.ignore = spec.ignore.or_else(|| dir.ignore_rules().ok());
        }
        for (name, source) in self.contexts {
            let context = source.to_proto(self.upload)?;
            match name.as_str() {
                "" => spec.context = Some(context),
                name => {
                    spec.additional_contexts.insert(name.to_owned(), context);
                }
            }
        }
        Ok(spec)
    }
}
