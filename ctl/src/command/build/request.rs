//! One build, asked of the agent.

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

/// Messages under way.
const BACKLOG: usize = 8;

/// Builds it. When this is dropped, the agent stops.
///
/// # Errors
/// The agent's words as a [`Status`], or what is wrong here.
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
    // What can't be sent twice is sent at once, and then all of it.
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
    /// Folders are sent to the agent.
    sent: bool,
}

impl Attempt<'_> {
    /// None: the agent is on another host, or sees other folders, and can't read them where they are.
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
            // Nobody waits for it: who presses Ctrl-C while standard input says nothing is done.
            thread::spawn(move || {
                if let Err(error) = pack::send(&contexts, &requests, &answers, is_fresh) {
                    // Gone: the build is over anyway.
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
            bail!("the agent ended the build without a word")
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
        // One reader, wherever the agent is. What is wrong with the file that one tells, if the build needs the folder.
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
