//! Reports published ports that their services do not hold, and keeps the firewall from forwarding
//! them.
//!
//! There are two exceptions, in which only clients on the node itself miss the service: the other
//! party listens only on loopback, or a host process bound the port after it was forwarded.
//! Otherwise any local user could hijack a port during an agent restart.

mod forwarded_ports;

use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;

use super::{Applied, Engine};
use crate::error::NetworkError;
use crate::kernel::port_owner;
use crate::model::desired::{Protocol, PublishedPort};
use crate::model::port_holders::PortHolder;
use crate::proxy::{PortOutcome, RefusalCause};
pub(super) use forwarded_ports::ForwardedPorts;

/// A published port that is unavailable to some or all clients because it is already in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortConflict {
    /// Port number.
    pub port: u16,
    /// Transport protocol.
    pub protocol: Protocol,
    /// Description of the process or container that uses the port, if known.
    pub holder: Option<String>,
    /// Whether the conflict affects only clients on the node itself.
    pub loopback: bool,
    /// ID of the service that does not get the port.
    pub service_id: String,
}

impl Engine {
    /// Subscribes to the list of port conflicts on this node.
    #[must_use]
    pub fn port_conflicts(&self) -> watch::Receiver<Vec<PortConflict>> {
        self.shared.port_conflicts.subscribe()
    }

    /// Records which ports the firewall may forward, and publishes the conflicts. Returns the
    /// errors for the ports that could not be opened.
    pub(super) fn record_ports(
        &self,
        applied: &mut Applied,
        outcome: PortOutcome,
    ) -> Vec<NetworkError> {
        let PortOutcome { mut forwarded, refusals } = outcome;
        let mut errors = Vec::new();
        let mut conflicts = Vec::new();
        applied.host.unheld_ports.clear();

        for refusal in refusals {
            let port = refusal.port.slice(refusal.part);
            let loopback = affects_only_loopback(&port, &refusal.cause, &applied.forwarded_ports);
            if loopback {
                forwarded.insert(port.host_ports());
            } else {
                let unheld = applied.host.unheld_ports.entry(refusal.service.clone()).or_default();
                unheld.push((refusal.port.clone(), refusal.part));
            }

            let requester = refusal.requester.clone();
            let error = refusal.into_error();
            if let Some(NetworkError::PortInUse { port, protocol, owner, .. }) = &error
                && let PortHolder::Service { id: service_id, .. } = requester
            {
                let port = *port;
                let protocol = *protocol;
                let holder = owner.clone();
                conflicts.push(PortConflict { port, protocol, holder, loopback, service_id });
            }
            errors.extend(error);
        }

        applied.forwarded_ports.update(forwarded);
        self.shared
            .port_conflicts
            .modify_if(|known| std::mem::replace(known, conflicts.clone()) != conflicts);
        errors
    }
}

/// Returns whether the firewall forwards remote clients although the service cannot bind `port`.
fn affects_only_loopback(
    port: &PublishedPort,
    cause: &RefusalCause,
    before: &ForwardedPorts,
) -> bool {
    if port.requires_proxy() || !port.host_range().is_single() {
        return false;
    }
    let is_free_elsewhere =
        || port.bind_ip().is_none() && port_owner::is_loopback_only(port.protocol, port.published);
    match cause {
        RefusalCause::Unneeded => false,
        RefusalCause::Held(held) => {
            !matches!(held.holder, PortHolder::Agent(_))
                && held.port.is_on_loopback()
                && is_free_elsewhere()
        }
        RefusalCause::Bind(_) => before.contains(port) || is_free_elsewhere(),
    }
}
