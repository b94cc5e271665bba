use super::*;
use crate::testing::{Cluster, edge_cluster, ip, node, service, spec_of};

/// Returns a cluster with one node and a service without tasks.
fn cluster(node_address: &str) -> Cluster {
    let (mut cluster, mut node, mut web) = (Cluster::default(), node(1), service(1, "web", 1));
    node.status.address = format!("{node_address}:7300");
    for (host, path, tls) in [("*.x.org", "/", RouteTls::None), ("a.x.org", "/api", RouteTls::Acme)]
    {
        let (host, path, tls) = (host.to_owned(), path.to_owned(), tls.into());
        spec_of(&mut web).routes.push(HttpRoute {
            host,
            path,
            tls,
            port: 80,
            ..HttpRoute::default()
        });
    }
    cluster.put(edge_cluster(&[]));
    cluster.put(node);
    cluster.put(web);
    cluster
}

fn target(host: &str, path: &str) -> Target {
    Target { host: host.to_owned(), path: Some(path.to_owned()), ..Target::default() }
}

fn failed_step(cluster: &Cluster, target: &Target, replies: &[(&str, Reply)]) -> Step {
    let (check, mut seen) = (Check::new(&cluster.store, target, true), Observations::default());
    for (address, reply) in replies {
        seen.addresses.push(ip(address));
        seen.probes.extend(
            check.endpoints(ip(address)).into_iter().map(|endpoint| (endpoint, reply.clone())),
        );
    }
    check.report(&seen, SystemTime::UNIX_EPOCH).failed_step()
}

#[test]
fn address_fails_only_if_it_cannot_work_for_clients() {
    let own = Reply::Node("one".to_owned());
    for (node, address, reply, expected) in [
        ("10.0.0.1", "10.0.0.1", Reply::Refused, Step::Ports),
        ("10.0.0.1", "10.0.0.1", Reply::Status(200), Step::Ports),
        ("10.0.0.1", "10.0.0.8", Reply::Invalid, Step::Ports),
        ("10.0.0.1", "10.0.0.9", Reply::Unreachable, Step::Dns),
        ("10.0.0.1", "203.0.113.1", Reply::Status(200), Step::Dns),
        ("10.0.0.1", "203.0.113.1", Reply::Status(522), Step::Ports),
        ("10.0.0.1", "203.0.113.1", Reply::Unreachable, Step::Tasks),
        ("192.0.2.1", "203.0.113.1", Reply::Unreachable, Step::Dns),
        ("10.0.0.1", "2001:db8::1", Reply::Refused, Step::Dns),
        ("10.0.0.1", "2001:db8::1", Reply::NoNetwork, Step::Tasks),
    ] {
        let replies = [("198.51.100.1", own.clone()), (address, reply)];
        let step = failed_step(&cluster(node), &target("a.x.org", "/"), &replies);
        assert_eq!(step, expected, "{replies:?}");
    }
}

#[test]
fn route_is_selected_as_in_the_proxy() {
    let cluster = cluster("10.0.0.1");
    for (host, path, expected) in [
        ("a.x.org", "/api/x", Step::Certificate),
        ("a.x.org", "/apix", Step::Tasks),
        ("x.org", "/", Step::Route),
    ] {
        assert_eq!(failed_step(&cluster, &target(host, path), &[]), expected, "{host}{path}");
    }
}

#[test]
fn only_admins_probe_private_addresses_and_other_ports() {
    let (cluster, target) =
        (cluster("10.0.0.1"), Target { port: Some(22), ..target("a.x.org", "/") });
    let ports = |address: &str, is_admin| {
        let endpoints = Check::new(&cluster.store, &target, is_admin).endpoints(ip(address));
        Vec::from_iter(endpoints.iter().map(|endpoint| endpoint.address.port()))
    };
    for address in
        ["10.0.0.2", "127.0.0.1", "0.0.0.0", "169.254.169.254", "::ffff:10.0.0.2", "fd00::1"]
    {
        assert!(ports(address, false).is_empty(), "{address}");
        assert_eq!(ports(address, true), [443, 22]);
    }
    assert_eq!([ports("10.0.0.1", false), ports("203.0.113.1", false)], [[443], [443]]);
}
