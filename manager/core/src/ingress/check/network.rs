//! The first steps of a route check: where the host's addresses lead, and whether the ports answer.

use std::net::{IpAddr, SocketAddr};

use shoal_proto::v1::{
    FloatingAddress, NodeState, RemedyKind, RouteCheckOutcome as Outcome, RouteCheckStep as Step,
};
use shoal_proto::{Advice, advice};

use super::{Check, Endpoint, Observations, Reply, Report, failed_if};
use crate::ingress;
use crate::rules::{edge, host_firewall};
use crate::store::Node;

/// Maximum number of nodes that are probed in place of the host's addresses.
const MAX_FALLBACK_NODES: usize = 3;

type Probe = (Endpoint, Reply);

/// Returns whether an address can belong to a host on the internet.
fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            // Also "this network", multicast, and the ranges of RFC 6598, RFC 6890 and RFC 2544.
            let is_special = matches!(
                address.octets(),
                [0 | 127 | 224..=255, ..]
                    | [100, 64..=127, ..]
                    | [192, 0, 0, _]
                    | [198, 18 | 19, ..]
            );
            !is_special && !address.is_private() && !address.is_link_local()
        }
        IpAddr::V6(address) => matches!(address.segments()[0], 0x2000..=0x3fff),
    }
}

/// Returns a node's addresses, the advertised one first.
fn addresses_of(node: &Node) -> impl Iterator<Item = IpAddr> {
    let advertised = node.status.address.parse::<SocketAddr>().ok().map(|address| address.ip());
    advertised.into_iter().chain(node.status.host_addresses.iter().flat_map(|text| text.parse()))
}

/// Returns whether one of this cluster's nodes answered the probe.
fn is_confirmed((_, reply): &Probe) -> bool {
    matches!(reply, Reply::Node(_))
}

fn describe((Endpoint { address, https }, reply): &Probe) -> String {
    let protocol = if *https { "HTTPS" } else { "HTTP" };
    match reply {
        Reply::Node(name) => format!("{address} reaches the ingress of node {name}"),
        Reply::RedirectLoop | Reply::Status(300..400) => {
            format!("{address} answers with a redirect")
        }
        Reply::Status(status) => format!("another server answers at {address} (status {status})"),
        Reply::Refused => format!("{address} refuses connections"),
        Reply::Unreachable => format!("{address} does not respond"),
        Reply::NoNetwork => format!("the manager has no network route to {address}"),
        Reply::Invalid | Reply::Timeout => {
            format!("{address} accepts connections, but does not answer {protocol} requests")
        }
    }
}

impl Check<'_> {
    fn floating(&self, address: IpAddr) -> Option<&FloatingAddress> {
        ingress::state(self.store)?
            .addresses
            .iter()
            .find(|floating| floating.address.parse() == Ok(address))
    }

    /// Returns the node that has an address, or holds it as a floating address.
    fn node_at(&self, address: IpAddr) -> Option<&Node> {
        if let Some(floating) = self.floating(address) {
            return self.store.node(floating.node_id.parse().ok()?).map(|node| &**node);
        }
        let mut nodes = edge::nodes(self.store).chain(self.store.nodes()).map(|node| &**node);
        nodes.find(|node| addresses_of(node).any(|own| own == address))
    }

    /// Returns what to probe at an address. A load balancer may use the standard ports instead of
    /// those of the ingress.
    #[must_use]
    pub fn endpoints(&self, address: IpAddr) -> Vec<Endpoint> {
        let is_node = self.node_at(address).is_some();
        let mut endpoints = Vec::new();
        for (https, standard) in [(true, 443), (false, 80)] {
            let usual = [self.port(https), if is_node { self.port(https) } else { standard }];
            let given = self.target.port.filter(|_| https == self.starts_in_https());
            // A port in the URL replaces both usual ports. Duplicates are removed below.
            for port in given.map_or(usual, |port| [port; 2]) {
                let is_usual_target = (is_node || is_public(address)) && usual.contains(&port);
                // Only admins may make the manager connect to other ports or private addresses.
                if self.is_admin || is_usual_target {
                    endpoints.push(Endpoint { address: SocketAddr::new(address, port), https });
                }
            }
        }
        endpoints.dedup();
        endpoints
    }

    /// Returns the addresses of a few nodes that serve routes. They are probed if no address of the
    /// host is confirmed, so that the later steps are still tested.
    #[must_use]
    pub fn fallback_addresses(&self) -> Vec<IpAddr> {
        let ready = edge::nodes(self.store).filter(|node| node.status.state() == NodeState::Ready);
        ready.filter_map(|node| addresses_of(node).next()).take(MAX_FALLBACK_NODES).collect()
    }

    /// Returns one endpoint for each address at which the request would reach this cluster.
    #[must_use]
    pub fn confirmed(&self, seen: &Observations) -> Vec<Endpoint> {
        let confirmed = seen.probes.iter().filter(|probe| is_confirmed(probe)).map(|probe| probe.0);
        let mut endpoints =
            Vec::from_iter(confirmed.filter(|endpoint| endpoint.https || !self.ends_in_https()));
        endpoints.sort_by_key(|endpoint| (endpoint.address.ip(), endpoint.https));
        endpoints.dedup_by_key(|endpoint| endpoint.address.ip());
        endpoints
    }

    pub(super) fn judge_network(&self, seen: &Observations, report: &mut Report) {
        let probes_of = |address: IpAddr| {
            Vec::from_iter(seen.probes.iter().filter(|probe| probe.0.address.ip() == address))
        };

        if let Some(error) = &seen.lookup_error {
            let message = format!("cannot resolve {}: {error}", self.target.host);
            report.add(Step::Dns, Outcome::Failed, message, self.dns_advice());
        }
        for &address in &seen.addresses {
            if self.judge_address(address, &probes_of(address), report) {
                self.judge_ports(address, &probes_of(address), report);
            }
        }
        for address in
            self.fallback_addresses().iter().filter(|address| !seen.addresses.contains(address))
        {
            self.judge_ports(*address, &probes_of(*address), report);
        }

        if let Some(failure) = ingress::health::blocked(self.store, self.port(self.ends_in_https()))
        {
            // A firewall may admit nothing but the load balancer.
            let mut confirmed = self.confirmed(seen).into_iter();
            let is_certain =
                confirmed.all(|endpoint| self.node_at(endpoint.address.ip()).is_some());
            report.add(Step::Ports, failed_if(is_certain), failure.reason, failure.next_step);
        }
    }

    fn dns_advice(&self) -> String {
        let own = edge::nodes(self.store).flat_map(|node| addresses_of(node));
        let example = own.min_by_key(|address| (address.is_ipv6(), !is_public(*address)));
        format!(
            "Point every A and AAAA record of {} at a node that serves routes{}, or at a load \
             balancer or router that forwards to one.",
            self.target.host,
            example.map(|address| format!(", such as {address}")).unwrap_or_default()
        )
    }

    /// Judges where an address leads, and returns whether its ports are of interest.
    fn judge_address(&self, address: IpAddr, probes: &[&Probe], report: &mut Report) -> bool {
        let mut add = |outcome: Outcome, text: &str, next_step: &str| {
            report.add(Step::Dns, outcome, format!("{address} {text}"), next_step);
        };
        let is_reached = probes.iter().any(|probe| is_confirmed(probe));
        if let Some(node) = self.node_at(address) {
            let name = &node.spec.name;
            if !is_reached && !edge::includes(self.store, node) {
                let text = format!("is node {name}, which is not an edge node");
                add(Outcome::Failed, &text, &self.dns_advice());
                return false;
            }
            add(Outcome::Ok, &format!("is node {name}"), "");
            return true;
        }

        if !is_reached && self.floating(address).is_some() {
            let text = "is a floating address that no node holds";
            add(Outcome::Failed, text, "`ctl ingress inspect` shows why.");
            return false;
        }
        if address.is_loopback() && !self.target.host.ends_with("localhost") {
            let advice = "Check /etc/hosts there, or test the public address with `--address`.";
            add(Outcome::Warning, "works only on the manager itself", advice);
            return is_reached;
        }

        if is_reached {
            let advice = "If this is a load balancer or CDN, all clients appear with its address until \
                          you run `ctl ingress update --trusted-proxy-add`.";
            let trusts_none = ingress::settings(self.store).trusted_proxies.is_empty();
            let advice = if trusts_none && !address.is_loopback() { advice } else { "" };
            add(Outcome::Ok, "leads to this cluster", advice);
            return true;
        }

        self.judge_unconfirmed(address, probes, report)
    }

    /// Judges an address that is not a node's and has not led to this cluster. Returns whether it
    /// may be a proxy, whose ports are of interest.
    fn judge_unconfirmed(&self, address: IpAddr, probes: &[&Probe], report: &mut Report) -> bool {
        let mut add = |outcome: Outcome, text: &str, next_step: &str| {
            report.add(Step::Dns, outcome, format!("{address} {text}"), next_step);
        };
        let https = self.ends_in_https();
        // Judge the most telling probe: one with an HTTP status, then one of the final scheme.
        let rank = |probe: &Probe| (!matches!(probe.1, Reply::Status(_)), probe.0.https != https);
        let Some(probe) = probes.iter().min_by_key(|probe| rank(probe)) else {
            add(Outcome::Warning, "is not a node's address, and only an admin may probe it", "");
            return false;
        };

        if matches!(probe.1, Reply::Status(502..=504 | 520..=530)) {
            add(Outcome::Warning, "is a proxy that cannot reach its servers", "");
            return true;
        }
        if probes.iter().any(|probe| probe.1 == Reply::Invalid)
            && matches!(probe.1, Reply::Invalid | Reply::Status(400))
        {
            add(Outcome::Warning, "is no node, but may be a load balancer in TCP mode", "");
            return true;
        }

        let found = describe(probe);
        match self.doubt(address, &probe.1) {
            Some(doubt) => add(Outcome::Warning, &format!("is unconfirmed: {found}"), doubt),
            None => {
                let text = format!("does not lead to this cluster: {found}");
                add(Outcome::Failed, &text, &self.dns_advice());
            }
        }
        false
    }

    /// Returns why an address may work for clients although its probe has failed.
    fn doubt(&self, address: IpAddr, reply: &Reply) -> Option<&'static str> {
        let mut own = edge::nodes(self.store).flat_map(|node| addresses_of(node));
        let may_be_nat = address.is_ipv4()
            && is_public(address)
            && !own.any(|address| address.is_ipv4() && is_public(address));
        Some(match reply {
            Reply::NoNetwork if address.is_ipv6() => {
                "Test it from a host that has IPv6, and remove the AAAA record if it is outdated."
            }
            Reply::Refused | Reply::Unreachable if may_be_nat => {
                "If this is your router's address, it may forward only connections from the \
                 outside, so test from there. Otherwise, correct the DNS record."
            }
            Reply::Status(401 | 403 | 429) => {
                "If this is your CDN, let it pass /.well-known/acme-challenge/. Otherwise, correct \
                 the DNS record."
            }
            _ => return None,
        })
    }

    fn judge_ports(&self, address: IpAddr, probes: &[&Probe], report: &mut Report) {
        let node = self.node_at(address);
        let is_dashboard =
            self.store.dashboard_domain().is_some_and(|own| own.host == self.target.host);
        let has_https = probes.iter().any(|probe| probe.0.https && is_confirmed(probe));

        // Always judge HTTP, and HTTPS only if the request ends up using it.
        for https in [false, true].into_iter().filter(|https| !https || self.ends_in_https()) {
            // Judge the best probe: a confirmed one, then one with an HTTP status.
            let rank = |probe: &Probe| (!is_confirmed(probe), !matches!(probe.1, Reply::Status(_)));
            let of_scheme = probes.iter().filter(|probe| probe.0.https == https);
            let Some(probe) = of_scheme.min_by_key(|probe| rank(probe)) else { continue };
            let found = describe(probe);
            let port = probe.0.address.port();
            // A broken HTTP port is no failure for a request that starts with HTTPS.
            let severity = failed_if(https || !self.starts_in_https());

            // The manager's own connections may be exempt from the firewall.
            let blocking =
                node.and_then(|node| host_firewall::blocking(node, &format!("{port}/tcp")));
            let (outcome, message, advice) = match (&probe.1, blocking) {
                (_, Some(finding)) => (severity, format!("{address}: {}", finding.summary()), None),
                (Reply::Node(name), _) if https && is_dashboard => {
                    (Outcome::Ok, format!("{} reaches manager {name}", probe.0.address), None)
                }
                (Reply::Node(_), _) => (Outcome::Ok, found, None),
                (Reply::Status(300..400), _) if has_https && node.is_none() => {
                    (Outcome::Ok, found, None)
                }
                _ => (severity, found, Some(self.port_advice(node, probe.0))),
            };
            report.add(Step::Ports, outcome, message, advice.unwrap_or_default());
        }
    }

    fn port_advice(&self, node: Option<&Node>, endpoint: Endpoint) -> Advice {
        let port = self.port(endpoint.https);
        let Some(node) = node else {
            return format!(
                "Make the load balancer or router forward to port {port} of the nodes. If it sends \
                 the PROXY protocol, run `ctl ingress update --proxy-protocol --trusted-proxy-add \
                 ADDRESS` with the address that it connects from."
            )
            .into();
        };
        let name = node.shell_safe_name();
        if endpoint.address.port() != port {
            return format!("The ingress listens on port {port}.").into();
        }
        if node.status.state() == NodeState::Down {
            return format!("Node {name} is down. Start it, or remove its DNS record.").into();
        }
        match node.status.warnings.as_ref().filter(|warnings| !warnings.ingress.is_empty()) {
            Some(warnings) => format!("Node {name} reports: {}", warnings.ingress).into(),
            None => advice!(
                "Open TCP port {port} in the firewalls before the node, and run `{checks}`.",
                checks = RemedyKind::NodeChecks.of(&name)
            ),
        }
    }
}
