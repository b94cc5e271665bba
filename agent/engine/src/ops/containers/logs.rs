//! Streams the log of one container.

use std::time::{Duration, SystemTime};

use shoal_proto::api::log_batch::LogPacker;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    ContainerLogsRequest, LogEntry, LogOptions, LogReadStatus, LogSource, StreamCursor,
};

use crate::log_reads::{AsyncLogReader, log_query, pack_log_entry};
use crate::ops::{OpError, OpStream};
use crate::standalone::{StandaloneContainers, Target};

/// Polling interval when following a log.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn stream(
    standalone: &StandaloneContainers,
    target: Target,
    request: ContainerLogsRequest,
) -> Result<OpStream<LogEntry>, OpError> {
    require_log(standalone, &target)?;

    let ContainerLogsRequest { follow, tail, since, until, grep, batched, .. } = request;
    let options = LogOptions { follow, tail, since, until, grep, ..LogOptions::default() };
    let query = log_query(&options).map_err(|error| OpError::Invalid(error.to_string()))?;
    let until = query.until;

    let node = standalone.node().clone();
    let id = target.id().to_owned();
    let mut status = batched.then(|| LogReadStatus {
        started_at: Some(timestamp(SystemTime::now())),
        missing_nodes: Vec::new(),
    });
    let reader = AsyncLogReader::open(node.log_path(&id), query).await;
    let mut reader = reader.map_err(|error| OpError::LogRead { error })?;

    let mut packer = LogPacker::new(batched);
    let mut source =
        LogSource { task_id: id.clone(), node_id: node.id.to_string(), ..LogSource::default() };
    let may_run = move || match &target {
        Target::Standalone(container) => container.may_run(),
        Target::Task(_) => node.runtime.exists(&id),
    };

    Ok(Box::pin(async_stream::stream! {
        loop {
            // Check before reading, so that output written just before the exit is not missed.
            let is_past = until.is_some_and(|until| until < SystemTime::now());
            let finished = !follow || is_past || !may_run();
            loop {
                match reader.next_ready().await {
                    Ok(Some(first)) => pack_buffered(first, &mut reader, &mut source, &mut packer),
                    Ok(None) => break,
                    Err(error) => {
                        yield Err(OpError::LogRead { error });
                        return;
                    }
                }
                for entry in packer.take() {
                    yield Ok(entry);
                }
            }

            let error = if finished { loss(&reader) } else { None };
            if let Some(error) = error {
                yield Err(error);
                return;
            }
            if status.is_some() {
                yield Ok(LogEntry { status: status.take(), ..LogEntry::default() });
            }
            if finished {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }))
}

/// Rejects a request for the log of a container that keeps none.
fn require_log(standalone: &StandaloneContainers, target: &Target) -> Result<(), OpError> {
    if let Target::Standalone(container) = target {
        let spec = container.record().config.and_then(|config| config.spec).unwrap_or_default();
        let driver = spec.log.as_ref().filter(|driver| !driver.name.is_empty());
        if driver.unwrap_or(&standalone.node().log_driver).name == "none" {
            return Err(OpError::Conflict(
                "the container keeps no log (--log-driver none)".to_owned(),
            ));
        }
    }
    Ok(())
}

/// Packs `first` and the entries that `reader` has read with it.
fn pack_buffered(
    first: shoal_runtime::LogEntry,
    reader: &mut AsyncLogReader,
    source: &mut LogSource,
    packer: &mut LogPacker,
) {
    let cursor = |[lines, bytes]: [u64; 2]| StreamCursor { lines, bytes };
    for entry in std::iter::once(first).chain(std::iter::from_fn(|| reader.next_buffered())) {
        source.after.clear();
        source.after.extend(entry.after.into_iter().flatten().map(cursor));
        pack_log_entry(packer, source, &entry);
    }
}

/// Returns why a reader that has ended may have missed lines.
fn loss(reader: &AsyncLogReader) -> Option<OpError> {
    if reader.was_removed_early() {
        return Some(OpError::Conflict(
            "the log was removed with its container before it was read: lines may be missing"
                .to_owned(),
        ));
    }
    reader.has_dropped_tail().then_some(OpError::LogTruncated)
}
