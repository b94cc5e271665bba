//! Implements `ctl run --rm --like` for users who are not admins. A manager derives the container
//! from the service, and the container ends with the call.

use std::process::ExitCode;

use anyhow::ensure;
use shoal_proto::v1::run_container_request::Part;
use shoal_proto::v1::{ContainerConfig, RunContainerRequest, RunHeader, UserRole, WhoAmIRequest};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::attach_stdio::{Input, Session};
use super::options::Options;
use crate::client::Client;

/// Capacity of the input channel, in messages.
const CHANNEL_CAPACITY: usize = 4;

/// Returns whether `options` model the container on a service, and the user is not an admin.
pub(super) async fn applies(client: &mut Client, options: &Options) -> bool {
    if options.like.is_none() {
        return false;
    }
    // If this call fails, the next one reports the cause.
    let user = client.tokens.who_am_i(WhoAmIRequest {}).await;
    let access = user.ok().and_then(|user| user.into_inner().access);
    access.is_some_and(|access| access.role() != UserRole::Admin)
}

/// Runs the command of `options`, and relays the streams of `session` until it exits.
pub(super) async fn run(
    client: &mut Client,
    options: Options,
    session: &Session<'_>,
    change: impl FnOnce(&mut ContainerConfig),
) -> anyhow::Result<ExitCode> {
    // The manager refuses the other options, which are part of the container's configuration.
    for (flag, is_given) in [
        ("--cidfile", options.cidfile.is_some()),
        ("--platform", options.platform.is_some()),
        ("--pull", options.pull != "missing"),
        ("--link or --volumes-from", !options.references.is_empty()),
    ] {
        ensure!(!is_given, "permission denied: {flag} needs the admin role");
    }
    options.ignored.warn();

    let service_name = options.like.clone().unwrap_or_default();
    let mut config = ContainerConfig { service_name, ..options.config()? };
    change(&mut config);

    let header = RunHeader { config: Some(config), ..RunHeader::default() };
    let first = RunContainerRequest { part: Some(Part::Header(header)) };
    let (input, parts) = mpsc::channel::<Input>(CHANNEL_CAPACITY);
    let requests = tokio_stream::once(first).chain(ReceiverStream::new(parts).map(input_request));
    let output = client.containers.run_container(requests).await?.into_inner();
    Ok(session.run(client, output, input, Vec::new(), None).await?.code())
}

fn input_request(input: Input) -> RunContainerRequest {
    let part = match input {
        Input::Data(bytes) => Some(Part::Input(bytes)),
        Input::Close => Some(Part::CloseInput(true)),
        Input::Resize(size) => Some(Part::Resize(size)),
        // The session has no detach keys.
        Input::Detach => None,
    };
    RunContainerRequest { part }
}
