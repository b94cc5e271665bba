//! Formats a node like `docker node inspect --pretty`.

use shoal_proto::v1::{ManagerState, Node};

use super::format_resources;
use crate::ui::detail_view::DetailView;
use crate::ui::time;

pub(super) fn page(node: &Node) -> String {
    let spec = node.spec();
    let status = node.status();
    let host = node.description();
    let platform = host.platform.clone().unwrap_or_default();
    let joined = node.meta.and_then(|meta| meta.created_at);
    let labels = spec.labels.iter().map(|(name, value)| format!("{name}={value}"));

    let mut page = DetailView::default();
    page.field("ID", &node.id);
    page.field("Name", &spec.name);
    page.list("Labels", labels);
    page.field("Hostname", &host.hostname);
    page.field("Joined at", joined.as_ref().map(time::rfc3339).unwrap_or_default());

    page.section("Status", |page| {
        page.field("State", status.state());
        page.field("Message", &status.message);
        page.field(
            "Unschedulable",
            status.unschedulable_reason.as_ref().map(ToString::to_string).unwrap_or_default(),
        );
        page.field("Cannot encrypt", status.encryption_error().unwrap_or_default());
        page.list("Findings", status.findings().iter().map(|finding| finding.summary()));
        page.field("Host addresses", status.host_addresses.join(", "));
        page.field("Availability", spec.availability());
        page.field("Edge node", node.edge.map_or("", |edge| if edge { "yes" } else { "no" }));
        page.field("Address", &status.address);
        page.field("Overlay Address", &node.overlay_address);
    });

    page.section("Manager Status", |page| {
        let (is_leader, reachability) = match node.manager() {
            ManagerState::None => return,
            ManagerState::Leader => ("yes", "reachable"),
            ManagerState::Reachable => ("no", "reachable"),
            ManagerState::Unreachable => ("no", "unreachable"),
            ManagerState::Joining => ("no", "joining"),
        };
        page.field("Leader", is_leader);
        page.field("Reachability", reachability);
    });

    page.section("Platform", |page| {
        page.field("Operating System", &host.operating_system);
        page.field("Kernel", &host.kernel_version);
        page.field("Architecture", &platform.architecture);
    });
    page.section("Resources", |page| {
        page.field("All", format_resources(host.resources.as_ref()));
        page.field("Reserved", format_resources(node.reserved.as_ref()));
        page.field("Free", format_resources(node.free.as_ref()));
    });

    page.field("Agent Version", &host.agent_version);
    page.into_text()
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{NodeDescription, NodeSpec, Resources};

    use super::*;

    #[test]
    fn shows_identity_resources_and_manager_status() {
        let resources = Resources { nano_cpus: 2_000_000_000, memory_bytes: 1 << 30, pids: 0 };
        let mut node = Node {
            id: "n1".to_owned(),
            spec: Some(NodeSpec { name: "w1".to_owned(), ..NodeSpec::default() }),
            description: Some(NodeDescription {
                resources: Some(resources),
                ..NodeDescription::default()
            }),
            ..Node::default()
        };
        let shown = page(&node);
        assert!(shown.starts_with("ID: n1\nName: w1\nStatus:\n State: "), "{shown}");
        assert!(shown.contains("Resources:\n All: 2 CPUs, 1GiB\n"), "{shown}");
        assert!(!shown.contains("Manager Status"), "{shown}");
        node.set_manager(ManagerState::Leader);
        assert!(page(&node).contains("Manager Status:\n Leader: yes\n"));
    }
}
