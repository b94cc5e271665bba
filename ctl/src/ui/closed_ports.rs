//! Reports the published ports that a host's firewall closes, as the managers judge them.
//!
//! Lookup errors are ignored, because the command has succeeded and release 0.3 lacks the call.

use shoal_proto::v1::{ClosedPort, ListClosedPortsRequest};

use crate::client::Client;
use crate::ui::output;

/// Prints the closed ports of a stack.
pub(crate) async fn report_stack(client: &Client, stack: &str) {
    let request = ListClosedPortsRequest { stack: stack.to_owned(), ..Default::default() };
    describe(list(client, request).await).into_iter().for_each(output::note);
}

/// Prints the closed ports of the named services.
pub(crate) async fn report(client: &Client, services: &[&str]) {
    messages(client, services).await.into_iter().for_each(output::note);
}

/// Returns one message per closed port of the named services.
pub(crate) async fn messages(client: &Client, services: &[&str]) -> Vec<String> {
    let service = match services {
        [] => return Vec::new(),
        [only] => (*only).to_owned(),
        _ => String::new(),
    };
    let mut ports = list(client, ListClosedPortsRequest { service, ..Default::default() }).await;
    ports.retain(|port| services.contains(&port.service.as_str()));
    describe(ports)
}

async fn list(client: &Client, request: ListClosedPortsRequest) -> Vec<ClosedPort> {
    let listed = client.stacks.clone().list_closed_ports(request).await;
    listed.map(|response| response.into_inner().ports).unwrap_or_default()
}

fn describe(ports: Vec<ClosedPort>) -> Vec<String> {
    ports.into_iter().map(|port| port.description).collect()
}
