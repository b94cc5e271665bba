//! `Volumes.SyncVolume`: runs one pass of a [`HostCopy`] for each request.

use std::io;
use std::path::Path;

use futures_util::StreamExt;
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1::{SyncVolumeRequest, SyncVolumeResponse};
use tokio::sync::mpsc;

use super::{VolumeOps, record_event};
use crate::container;
use crate::ops::{OpError, OpStream};
use crate::standalone::StandaloneContainers;
use crate::volume::{HostCopy, Volumes};

impl VolumeOps {
    /// Returns the responses. Dropping them cancels the pass and deletes an unfinished copy.
    pub(crate) fn sync_volume(
        &self,
        mut input: OpStream<SyncVolumeRequest>,
    ) -> OpStream<SyncVolumeResponse> {
        let standalone = self.standalone.clone();
        let (requests, queued) = mpsc::channel(1);
        let (results, mut responses) = mpsc::channel(1);
        // One thread owns the copy, because deleting it blocks too.
        let worker = shoal_spawn::blocking(move || run(&standalone, queued, &results));
        Box::pin(async_stream::try_stream! {
            while let Some(request) = input.next().await {
                let request = request?;
                let is_last = request.last;
                // If the worker has failed, its result has the reason.
                let _ = requests.send(request).await;
                let Some(response) = responses.recv().await else { break };
                yield response;
                if is_last {
                    break;
                }
            }
            drop(requests);
            let result = worker.await.map_err(OpError::from).flatten();
            result?;
        })
    }
}

/// Runs one pass for each request and responds after each. The last pass creates the volume.
fn run(
    standalone: &StandaloneContainers,
    mut requests: mpsc::Receiver<SyncVolumeRequest>,
    responses: &mpsc::Sender<SyncVolumeResponse>,
) -> Result<(), OpError> {
    let ended = || OpError::Cancelled("the call ended before the last pass".to_owned());
    let check = || if responses.is_closed() { Err(io::Error::other("canceled")) } else { Ok(()) };
    let mut request = requests.blocking_recv().ok_or_else(ended)?;
    let (name, target) = destination(&request)?;
    let volumes = &standalone.node().volumes;
    let source = absolute("source", &request.source)?;
    let mut copy = HostCopy::new(volumes, &name, source, &request.labels, &check)?;
    if let Some(target) = target {
        copy.offer_at(&target)?;
    }

    let respond =
        || responses.blocking_send(SyncVolumeResponse { name: name.clone() }).map_err(|_| ended());
    while !request.last {
        copy = copy.approach(&check)?;
        respond()?;
        request = requests.blocking_recv().ok_or_else(ended)?;
    }
    copy.finish(&check)?;
    record_event(standalone, "create", &name);
    respond()
}

/// Returns the volume's name, and its mount target if it is for a slot.
fn destination(request: &SyncVolumeRequest) -> Result<(String, Option<String>), OpError> {
    let Some(mount) = &request.slot else { return Ok((request.name.clone(), None)) };
    if !request.name.is_empty() {
        return Err(OpError::Invalid("name and slot cannot both be set".to_owned()));
    }
    // The scheduler lets only this stack's tasks reach the volume.
    if !request.labels.contains_key(STACK_LABEL) {
        return Err(OpError::Invalid(format!("a volume for a slot needs the label {STACK_LABEL}")));
    }
    let target = container::clean(absolute("slot.target", &mount.target)?).display().to_string();
    Ok((Volumes::slot_volume(&mount.service, mount.slot, &target), Some(target)))
}

fn absolute<'a>(field: &str, path: &'a str) -> Result<&'a Path, OpError> {
    match path.starts_with('/') {
        true => Ok(Path::new(path)),
        false => Err(OpError::Invalid(format!("{field} must be an absolute path"))),
    }
}
