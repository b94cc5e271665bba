//! Creates, starts, resizes and inspects exec instances.

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_docker::api_json::{Rule, encode};
use shoal_proto::v1;
use shoal_proto::v1::attach_response::Part as Event;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;

use super::relay::{Input, Relay, Stdin};
use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;
use crate::response::{Channel, Framing, Json};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ExecConfig {
    attach_stdin: bool,
    attach_stdout: bool,
    attach_stderr: bool,
    console_size: Option<[u32; 2]>,
    detach_keys: String,
    tty: bool,
    env: Vec<String>,
    cmd: Vec<String>,
    privileged: bool,
    user: String,
    working_dir: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct StartConfig {
    detach: bool,
    /// Selects the framing, whether or not the process has a terminal.
    tty: bool,
    console_size: Option<[u32; 2]>,
}

fn console_size([rows, columns]: [u32; 2]) -> v1::TerminalSize {
    v1::TerminalSize { columns, rows }
}

pub(super) async fn create(
    State(mut api): State<Api>,
    Path(name): Path<String>,
    Json(config): Json<ExecConfig>,
) -> Result<(StatusCode, Json<Value>)> {
    // Reject invalid keys now. They are parsed again when the exec starts.
    super::detach_keys(&config.detach_keys)?;
    let exec = v1::ExecHeader {
        container: shoal_proto::docker_id(&api.container(&name).await?.0.id),
        command: config.cmd,
        env: config.env,
        working_dir: config.working_dir,
        user: config.user,
        tty: config.tty,
        stdin: config.attach_stdin,
        privileged: config.privileged,
        detach: false,
        size: config.console_size.map(console_size),
        ..v1::ExecHeader::default()
    };

    let request = v1::CreateExecRequest {
        exec: Some(exec),
        discard_stdout: !config.attach_stdout,
        discard_stderr: !config.attach_stderr,
        detach_keys: config.detach_keys,
    };
    let id = api.client.containers.create_exec(request).await?.into_inner().id;
    Ok((StatusCode::CREATED, Json(json!({ "Id": id }))))
}

pub(super) async fn start(
    State(mut api): State<Api>,
    Path(id): Path<String>,
    Json(start): Json<StartConfig>,
) -> Result<Response> {
    let config = find(&mut api, &id).await?.config.unwrap_or_default();
    let exec = config.exec.unwrap_or_default();
    let detach_keys = super::detach_keys(&config.detach_keys)?;
    let size = start.console_size.map(console_size);
    if size.is_some() {
        api.client.containers.resize_exec(v1::ResizeExecRequest { id: id.clone(), size }).await?;
    }

    let (input, inputs) = mpsc::channel(1);
    let inputs = ReceiverStream::new(inputs).map_while(|input| match input {
        Input::Data(input) => Some(v1::StartExecRequest { id: String::new(), input }),
        Input::End => None,
    });
    let requests = tokio_stream::once(v1::StartExecRequest { id, input: Vec::new() }).chain(inputs);
    let mut responses = api.client.containers.start_exec(requests).await?.into_inner();
    if start.detach {
        return match responses.message().await?.and_then(|first| first.event?.part) {
            Some(Event::StartFailure(failure)) => Err(ApiError::internal(failure.message)),
            _ => Ok(StatusCode::OK.into_response()),
        };
    }

    let output = Box::pin(responses.filter_map(|response| match response.ok()?.event?.part? {
        Event::Stdout(data) => Some((Channel::Stdout, data)),
        Event::Stderr(data) => Some((Channel::Stderr, data)),
        // dockerd also reports this on stdout.
        Event::StartFailure(failure) => {
            Some((Channel::Stdout, (failure.message + "\r\n").into_bytes()))
        }
        Event::Exited(_) | Event::Exec(_) => None,
    }));

    let stdin = exec.stdin.then(|| Stdin {
        detach_keys: exec.tty.then_some(detach_keys),
        detaches_at_end: false,
        awaits_delivery: false,
    });
    Ok(Relay { stdin, input, output, framing: Framing::for_tty(start.tty) }
        .hijack()
        .into_response())
}

async fn find(api: &mut Api, id: &str) -> Result<v1::InspectExecResponse> {
    let request = v1::InspectExecRequest { id: id.to_owned() };
    Ok(api.client.containers.inspect_exec(request).await?.into_inner())
}

pub(super) async fn inspect(
    State(mut api): State<Api>,
    Path(id): Path<String>,
) -> Result<Json<Value>> {
    let instance = find(&mut api, &id).await?;
    let config = instance.config.unwrap_or_default();
    let exec = config.exec.unwrap_or_default();
    let detach_keys = match config.detach_keys.as_str() {
        "" => String::new(),
        keys => BASE64_STANDARD.encode(super::detach_keys(keys)?),
    };

    let document = json!({
        "ID": id,
        "Running": instance.running,
        "ExitCode": instance.exit_code,
        "ProcessConfig": {
            "tty": exec.tty,
            "entrypoint": exec.command.first(),
            "arguments": exec.command.get(1..),
            "privileged": exec.privileged,
            "user": exec.user,
        },
        "OpenStdin": exec.stdin,
        "OpenStderr": !config.discard_stderr,
        "OpenStdout": !config.discard_stdout,
        "CanRemove": false,
        "ContainerID": shoal_proto::docker_id(&exec.container),
        "DetachKeys": detach_keys,
        "Pid": instance.pid,
    });
    Ok(Json(encode(document, &[("ProcessConfig", Rule::OmitEmpty, "user")])))
}

pub(super) async fn resize(
    State(mut api): State<Api>,
    Path(id): Path<String>,
    query: Query,
) -> Result<()> {
    let size = Some(super::terminal_size(&query)?);
    api.client.containers.resize_exec(v1::ResizeExecRequest { id, size }).await?;
    Ok(())
}
