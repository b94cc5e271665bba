//! Prints the published ports whose numbers the leader chose during a deploy.

use shoal_proto::v1::{GetStackRequest, PortSpec, StackSpec};

use crate::client::Client;
use crate::command::service::published;
use crate::ui::output;

/// Prints the assigned ports of a deployed stack. A failed lookup is ignored, because the deploy
/// has succeeded.
pub(super) async fn print(client: &mut Client, spec: &StackSpec) -> anyhow::Result<()> {
    let declared = spec.services.iter().filter_map(|service| service.spec.as_ref());
    if declared.flat_map(|service| &service.ports).all(|port| port.published_port != 0) {
        return Ok(());
    }

    let request = GetStackRequest { stack: spec.name.clone() };
    let Ok(found) = client.stacks.get_stack(request).await else { return Ok(()) };
    for service in found.get_ref().services.iter().filter(|service| !service.removing) {
        let Some(spec) = &service.spec else { continue };
        for port in service.ports.iter().filter(|port| is_assigned(port, &spec.ports)) {
            output::line(format!("Service {} is published on {}", spec.name, published(port)))?;
        }
    }
    Ok(())
}

/// Returns whether `port` has a number that none of the `declared` ports asks for.
fn is_assigned(port: &PortSpec, declared: &[PortSpec]) -> bool {
    let is_same = |other: &PortSpec| {
        other.published_port == port.published_port && other.protocol == port.protocol
    };
    port.published_port != 0 && !declared.iter().any(is_same)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_chosen_numbers_are_assigned() {
        let port = |published_port| PortSpec { published_port, ..PortSpec::default() };
        let declared = [port(8080), port(0)];
        for (number, expected) in [(8080, false), (0, false), (30000, true)] {
            assert_eq!(is_assigned(&port(number), &declared), expected, "{number}");
        }
    }
}
