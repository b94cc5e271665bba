//! Runs one build request against the agent.

use std::thread;

use anyhow::bail;
use shoal_deploy::build::ProgressSender;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_request::Request;
use shoal_proto::v1::builds_client::BuildsClient;
use shoal_proto::v1::{BuildDone, BuildOutput, BuildRequest, BuildSpec};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::context::{Contexts, Source};
use super::export::Sink;
use super::pack;
use super::run::{Destination, Job};

/// Capacity of the request channel, in messages.
const BACKLOG: usize = 8;

/// Runs a build and forwards its progress. Dropping the future cancels the build.
///
/// # Errors
///
/// Returns the agent's error as a [`Status`], or a local I/O error.
pub(super) async fn call(
    mut builds: BuildsClient<Channel>,
    number: usize,
    job: Job,
    destination: Destination,
    news: ProgressSender,
) -> anyhow::Result<BuildDone> {
    let mut sink = Sink::open(&destination.export.target, &destination.foreign)?;
    let mut spec = job.spec;
    spec.output = Some(BuildOutput { kind: destination.export.kind.into() });
    // A streamed archive cannot be replayed, so upload all contexts on the first attempt.
    let mut sent = job.contexts.values().any(|source| matches!(source, Source::Archive(_)));
    let done = loop {
        let attempt = Attempt { builds: &mut builds, spec: &spec, contexts: &job.contexts, sent };
        match attempt.run(&mut sink, &news, number).await? {
            Some(done) => break done,
            None => sent = true,
        }
    };
    sink.finish().await?;
    Ok(done)
}

struct Attempt<'a> {
    builds: &'a mut BuildsClient<Channel>,
    spec: &'a BuildSpec,
    contexts: &'a Contexts,
    /// Whether directories are uploaded instead of read in place by the agent.
    sent: bool,
}

impl Attempt<'_> {
    /// Runs one attempt. Returns `None` if the agent cannot access the directories directly, so
    /// that they must be uploaded.
    async fn run(
        self,
        sink: &mut Sink,
        news: &ProgressSender,
        number: usize,
    ) -> anyhow::Result<Option<BuildDone>> {
        let (requests, stream) = mpsc::channel(BACKLOG);
        let spec = Request::Spec(self.request()?);
        requests.send(BuildRequest { request: Some(spec) }).await?;
        let (failed, failure) = oneshot::channel();
        let (answer, answers) = std::sync::mpsc::channel();
        if self.sent {
            let (contexts, is_fresh) = (self.contexts.clone(), self.spec.no_cache);
            // The thread is detached so that Ctrl-C works while it is blocked on stdin.
            thread::spawn(move || {
                if let Err(error) = pack::send(&contexts, &requests, &answers, is_fresh) {
                    // If the receiver is closed, the build has already finished.
                    let _ = failed.send(error);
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
                    Some(Progress::Kept(files)) => drop(answer.send(files)),
                    Some(Progress::Done(done)) => {
                        news.send((number, Progress::Done(done.clone()))).await?;
                        return Ok(done);
                    }
                    Some(told) => news.send((number, told)).await?,
                    None => {}
                }
            }
            bail!("the agent closed the build stream without a result")
        };
        let worked = tokio::select! {
            biased;
            Ok(error) = failure => return Err(error),
            worked = work => worked,
        };
        let is_elsewhere = |error: &anyhow::Error| {
            let status = error.downcast_ref::<Status>();
            status.is_some_and(|status| status.code() == Code::FailedPrecondition)
        };
        match worked {
            Err(error) if !self.sent && !has_begun && is_elsewhere(&error) => Ok(None),
            worked => worked.map(Some),
        }
    }

    fn request(&self) -> anyhow::Result<BuildSpec> {
        let mut spec = self.spec.clone();
        // Always read `.dockerignore` on the client. If that fails, the agent reports the error
        // when the build needs the directory.
        if let Some(Source::Folder(held)) = self.contexts.get("") {
            spec.ignore = spec.ignore.or_else(|| held.rules().ok());
        }
        for (name, source) in self.contexts {
            let context = source.wire(self.sent)?;
            match name.as_str() {
                "" => spec.context = Some(context),
                name => drop(spec.additional_contexts.insert(name.to_owned(), context)),
            }
        }
        Ok(spec)
    }
}
