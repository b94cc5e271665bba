//! Attaches to a container's stdio and resizes its terminal.

use std::time::SystemTime;

use axum::extract::{Path, State};
use shoal_proto::api::time::timestamp;
use shoal_proto::v1;
use shoal_proto::v1::attach_request::Part as Request;
use shoal_proto::v1::attach_response::Part as Event;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};

use super::relay::{Input, Relay, Stdin};
use crate::error::{ApiError, Result};
use crate::request::Query;
use crate::response::{Channel, Framing};
use crate::server::Hijack;
use crate::{Api, logs};

pub(super) async fn attach(
    State(mut api): State<Api>,
    Path(name): Path<String>,
    query: Query,
) -> Result<Hijack> {
    let detach_keys = super::detach_keys(&query.string("detachKeys"))?;
    let (container, spec) = api.container(&name).await?;
    if container.state.unwrap_or_default().status() == v1::ContainerStatus::Paused {
        return Err(ApiError::conflict(format!(
            "container {name} is paused, unpause the container before attach"
        )));
    }

    let stdout = query.flag("stdout");
    let stderr = query.flag("stderr");
    let has_output = stdout || stderr;
    let has_stdin = query.flag("stream") && query.flag("stdin") && spec.open_stdin;
    let stdin = has_stdin.then(|| Stdin {
        detach_keys: spec.tty.then_some(detach_keys),
        detaches_at_end: spec.tty || !spec.stdin_once || !has_output,
        awaits_delivery: true,
    });

    let (input, inputs) = mpsc::channel(1);
    let mut live = None;
    let mut past = None;
    if query.flag("stream") {
        live = Some(open(&mut api, container.id.clone(), stdin.is_some(), inputs).await?);
    }
    if query.flag("logs") {
        past = past_output(&mut api, container.id).await?;
    }

    let output = async_stream::stream! {
        if let Some(mut past) = past {
            while let Some(Ok(entry)) = past.next().await {
                yield logs::output(entry);
            }
        }
        let Some(mut live) = live else { return };
        while let Some(Ok(response)) = live.next().await {
            match response.part {
                Some(Event::Stdout(data)) => yield (Channel::Stdout, data),
                Some(Event::Stderr(data)) => yield (Channel::Stderr, data),
                _ => {}
            }
        }
    };
    let output = output
        .filter(move |(channel, _)| if *channel == Channel::Stdout { stdout } else { stderr });
    Ok(Relay { stdin, input, output: Box::pin(output), framing: Framing::for_tty(spec.tty) }
        .hijack())
}

async fn open(
    api: &mut Api,
    container: String,
    stdin: bool,
    inputs: mpsc::Receiver<Input>,
) -> Result<Streaming<v1::AttachResponse>> {
    let header = v1::AttachHeader { container, stdin, start: false, await_start: true };
    let inputs = ReceiverStream::new(inputs).map(|input| match input {
        Input::Data(data) => Request::Input(data),
        Input::End => Request::CloseInput(true),
    });
    let requests = tokio_stream::once(Request::Header(header)).chain(inputs);
    let requests = requests.map(|part| v1::AttachRequest { part: Some(part) });
    Ok(api.client.containers.attach_container(requests).await?.into_inner())
}

/// Returns the log up to now, or `None` if the container keeps no log.
async fn past_output(api: &mut Api, container: String) -> Result<Option<Streaming<v1::LogEntry>>> {
    let until = Some(timestamp(SystemTime::now()));
    let request = v1::ContainerLogsRequest { container, until, ..Default::default() };
    match api.client.containers.container_logs(request).await {
        Err(status) if status.code() == Code::FailedPrecondition => Ok(None),
        entries => Ok(Some(entries?.into_inner())),
    }
}

pub(super) async fn resize(
    State(mut api): State<Api>,
    Path(container): Path<String>,
    query: Query,
) -> Result<()> {
    let size = Some(super::terminal_size(&query)?);
    api.client.containers.resize_container(v1::ResizeContainerRequest { container, size }).await?;
    Ok(())
}
