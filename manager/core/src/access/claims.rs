//! Decides which published ports and host names a deployer may claim.
//!
//! Only a claim that is new to the stack needs a grant. The store keeps other stacks' host names and
//! ports exclusive, except for ports that admins may share between nodes.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use shoal_proto::StackId;
use shoal_proto::net::port::format_range;
use shoal_proto::v1::{HttpRoute, PortProtocol, PortSpec};

use super::{Denied, Grant, GrantKind, Policy};
use crate::ingress;
use crate::store::{Service, Stack, hosts_overlap, subtract_ranges};

impl Policy<'_> {
    fn services_of(&self, stack: Option<StackId>) -> impl Iterator<Item = &Arc<Service>> {
        stack.into_iter().flat_map(|id| self.store.stack_services(id))
    }

    fn stack_of(&self, service: &Service) -> Option<&Arc<Stack>> {
        self.store.stack(service.stack?)
    }

    /// Checks the host names of the service's routes, and the secrets that they use.
    pub(super) fn check_routes(&self, service: &Service) -> Result<(), Denied> {
        let current = self.services_of(service.stack).flat_map(|other| other.routes());
        let current: Vec<&HttpRoute> = current.collect();
        let reserved = self.stack_of(service).into_iter().flat_map(|stack| &stack.reserved.hosts);
        let owned: Vec<&String> = current.iter().map(|route| &route.host).chain(reserved).collect();

        for route in &service.spec.routes {
            self.check_auth_service(service, route, &current)?;
            let host = &route.host;
            let covers =
                |own: &&String| *own == host || (own.starts_with('*') && hosts_overlap(own, host));
            if !owned.iter().any(covers) {
                self.require_grant(GrantKind::Domain, host, &format!("a route for {host}"))?;
            }

            let has_same_secrets = |old: &&HttpRoute| {
                (&old.host, &old.certificate, &old.key, &old.basic_auth)
                    == (host, &route.certificate, &route.key, &route.basic_auth)
                    && old.secrets().eq(route.secrets())
            };
            if !current.iter().any(has_same_secrets) {
                route.secrets().try_for_each(|secret| self.check_reference(secret))?;
            }
        }
        Ok(())
    }

    /// Checks an auth URL that is new to the stack. The user can read the responses of that port.
    fn check_auth_service(
        &self,
        service: &Service,
        route: &HttpRoute,
        current: &[&HttpRoute],
    ) -> Result<(), Denied> {
        let Some(url) = route.auth_url() else { return Ok(()) };
        let text = |route: &HttpRoute| route.forward_auth.as_ref().map(|auth| auth.url.clone());
        let wanted = text(route);
        if current.iter().any(|old| text(old) == wanted) {
            return Ok(());
        }

        let own_stack = self.stack_name(service.stack).unwrap_or_default();
        let (name, stack) = url.service();
        let stack = stack.unwrap_or(&own_stack);
        let target = format!("{name}.{stack}:{}", url.port);
        let subject = format!("forward_auth with {target}, which is outside your stacks,");
        match self.require_grant(GrantKind::Auth, &target, &subject) {
            // An admin may have put the service into the host's network namespace.
            Err(_) if self.manages(stack) => {
                self.check_entered(vec![format!("{stack}_{name}").as_str()])
            }
            granted => granted,
        }
    }

    /// Checks the ports of the service that are not assigned automatically.
    pub(super) fn check_ports(&self, service: &Service) -> Result<(), Denied> {
        let reserved = self.stack_of(service).into_iter().flat_map(|stack| &stack.reserved.ports);
        let current = self.services_of(service.stack).flat_map(|other| other.chosen_ports());
        let owned: Vec<PortSpec> = current.chain(reserved.cloned()).collect();
        let granted: Vec<_> = self.grants().filter_map(|grant| grant.ports()).collect();

        for port in &service.spec.ports {
            // Owning a port on one address gives no claim on another, where the host may use it.
            let kept = owned.iter().filter(|own| {
                own.protocol == port.protocol
                    && (own.host_ip.is_empty() || address(own) == address(port))
            });
            let kept: Vec<_> = kept.filter_map(PortSpec::chosen_ports).collect();

            let pool =
                (port.published_from != 0).then_some(port.published_from..=port.published_to);
            let wanted = port.chosen_ports().into_iter().chain(pool);
            for new in wanted.flat_map(|numbers| subtract_ranges(numbers, &kept)) {
                self.check_port_owner(port, &new)?;
                if let Some(missing) = subtract_ranges(new, &granted).into_iter().next() {
                    let pattern = format_range(missing);
                    let subject = format!("publishing port {pattern}/{}", port.protocol());
                    let grant = Grant { kind: GrantKind::Port, pattern };
                    return Err(Denied::Grant { subject, grant });
                }
            }
        }
        Ok(())
    }

    /// Checks that `numbers` belong to nothing outside the user's stacks, in any mode. A deployer
    /// could otherwise wait for a host-mode port on the owner's node.
    fn check_port_owner(
        &self,
        port: &PortSpec,
        numbers: &RangeInclusive<u32>,
    ) -> Result<(), Denied> {
        let overlaps = |other: &PortSpec| is_overlapping(port, numbers, other);
        let deny = |name: &str, owner: String, remedy: String| {
            Err(Denied::Owned { subject: format!("port {name}"), owner, remedy })
        };

        let mut has_routes = self.store.has_routes();
        for stack in self.store.stacks().filter(|stack| !stack.removing) {
            let name = &stack.spec.name;
            has_routes |= !stack.reserved.hosts.is_empty() && !self.manages(name);
            let reserved = stack.reserved.ports.iter().find(|other| overlaps(other));
            if let Some(port) = reserved
                && !self.manages(name)
            {
                let port = port.reservation_name();
                let remedy =
                    format!("an admin can release it (\"ctl stack release {name} {port}\")");
                return deny(&port, format!("stack {name}"), remedy);
            }
        }

        for other in self.store.services() {
            let published = other.chosen_ports().find(overlaps);
            if let Some(port) = published
                && !self.manages_id(other.stack)
            {
                let owner = format!("service {}", other.spec.name);
                let remedy = "use another port";
                return deny(&port.reservation_name(), owner, remedy.to_owned());
            }
        }

        let mut proxy_ports = ingress::settings(self.store).ports().into_iter().map(u32::from);
        match proxy_ports.find(|number| numbers.contains(number)) {
            Some(number) if has_routes && port.protocol() == PortProtocol::Tcp => {
                let remedy = "give the service a route with x-shoal-ingress".to_owned();
                deny(&format!("{number}/tcp"), "the HTTP ingress".to_owned(), remedy)
            }
            _ => Ok(()),
        }
    }
}

/// Returns whether `other` publishes one of `numbers` with the protocol and on the address of `port`.
fn is_overlapping(port: &PortSpec, numbers: &RangeInclusive<u32>, other: &PortSpec) -> bool {
    let shares_number = other
        .chosen_ports()
        .is_some_and(|theirs| theirs.start() <= numbers.end() && numbers.start() <= theirs.end());
    let is_wildcard = |spec: &PortSpec| address(spec).is_none_or(|ip| ip.is_unspecified());
    let shares_address = is_wildcard(port) || is_wildcard(other) || address(port) == address(other);
    other.protocol == port.protocol && shares_number && shares_address
}

/// Returns the port's host address, or `None` for all addresses.
fn address(port: &PortSpec) -> Option<IpAddr> {
    port.host_ip.parse::<IpAddr>().ok().map(|address| address.to_canonical())
}
