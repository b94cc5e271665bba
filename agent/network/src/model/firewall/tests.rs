//! Compares the incrementally updated firewall models with a full recomputation.

use super::addressing::Addressing;
use super::*;
use crate::model::conntrack_marks::Marks;
use crate::model::testing::random_steps;

/// Recomputes the parts of a model in which services interact, without any index.
fn recomputed(mut model: FirewallModel, desired: &Desired, host: &HostState) -> FirewallModel {
    let addressing = Addressing::new(model.family, &desired.networks);
    let (snapshot, services) = (ServiceSnapshot::new(desired, host), &desired.services);
    model.balancers.clear();
    for balancer in services.keys().flat_map(|id| addressing.balancers(&snapshot, id)) {
        model.balancers.entry(balancer.frontend.key()).or_insert(Arc::new(balancer));
    }
    model.forwarded_ports =
        model.balancers.values().flat_map(|balancer| balancer.frontend.bound_ports()).collect();
    model.endpoints = services.values().flat_map(|service| addressing.endpoints(service)).collect();
    let is_on_one_address = |range: PortRange| {
        let mut ports = services.values().flat_map(|service| &service.ports);
        ports.any(|port| port.bind_ip().is_some() && port.host_range().overlaps(range))
    };
    let preserved = model.balancers.values().filter_map(|balancer| {
        match (balancer.frontend, &balancer.targets[..]) {
            (Frontend::Port { protocol: Protocol::Udp, published, target, .. }, [only]) => {
                (published == target && !is_on_one_address(published)).then_some((*only, target))
            }
            _ => None,
        }
    });
    model.source_ports.preserved = preserved.collect();
    model.targets.clear();
    for container in desired.containers.iter().filter(|_| desired.overlay.is_some()) {
        let own = services.values().filter(|service| service.name == container.service);
        for port in
            own.flat_map(|service| service.ingress_ports()).filter(|port| !port.requires_proxy())
        {
            let all = container.attachments.iter();
            let all = all.filter_map(|attachment| {
                addressing.address(&attachment.network, attachment.address)
            });
            model.targets.extend(all.map(|address| (address, port.protocol, port.target_range())));
        }
    }
    model
}

#[test]
fn updates_equal_full_recomputation() {
    let (mut models, marks) = (FirewallModels::default(), Marks::default());
    for (number, step) in random_steps().enumerate() {
        let (desired, host) = (&step.desired, &step.host);
        let fresh = FirewallModels::default().update(desired, &marks, host).into_iter();
        let expected = Vec::from_iter(fresh.map(|model| recomputed(model, desired, host)));
        assert_eq!(models.update(desired, &marks, host), expected, "step {number}");
    }
}

#[test]
fn unrelated_changes_keep_the_load_balancers_shared() {
    let (mut models, marks) = (FirewallModels::default(), Marks::default());
    let mut step = random_steps().nth(100).unwrap();
    step.desired.networks.clear();
    let before = models.update(&step.desired, &marks, &step.host).remove(0);
    step.desired.networks.push(crate::model::lan::dns_network());
    step.desired.insert_service(Service { id: "new".to_owned(), ..Service::default() });
    let after = models.update(&step.desired, &marks, &step.host).remove(0);
    assert!(after.balancers.ptr_eq(&before.balancers) && after.endpoints.ptr_eq(&before.endpoints));
}
