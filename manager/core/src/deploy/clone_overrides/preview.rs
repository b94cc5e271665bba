//! The overrides that a preview has in addition to those of a clone.
//!
//! They are a convenience, and not the boundary: the preview's source is a deployer with grants for its
//! own host names only, so anything that they miss is refused.

use std::collections::BTreeMap;

use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    CloneOrigin, HttpRoute, ImageOrigin, PortProtocol, PreviewOrigin, RouteTls, ServiceSpec,
    StackSpec,
};

use super::Overrides;
use crate::ingress::dns::wildcard;
use crate::store::Store;

/// The priority of a preview's tasks, which any ordinary task may preempt.
const PRIORITY: i32 = -100;
const ROBOTS_HEADER: &str = "x-robots-tag";
const HTTP_PORT: u32 = 80;
/// Maximum length of the part that tells the hosts of one preview apart, without its number.
const MAX_PREFIX_LEN: usize = 24;

/// Marks `spec` as a preview if its stack's source is one.
pub(super) fn set_origin(store: &Store, spec: &mut StackSpec) {
    let source = store.git_source(&spec.name);
    let Some(preview) = source.and_then(|source| source.status.preview.as_ref()) else { return };

    let has_data = !preview.data.is_empty();
    let origin = spec.clone_origin.get_or_insert_with(|| CloneOrigin {
        stack: if has_data { preview.data.clone() } else { preview.parent.clone() },
        preview: Some(PreviewOrigin { awaits_data: has_data, ..PreviewOrigin::default() }),
        ..CloneOrigin::default()
    });
    origin.offline = !preview.outbound;
    origin.preview.get_or_insert_default().host.clone_from(&preview.host);
}

impl Overrides<'_> {
    /// Gives the `main` host to the site of a stack that only publishes ports, which a preview loses.
    pub(super) fn route_published_port(&mut self, main: &str, stack: &mut StackSpec) {
        let mut specs = Vec::from_iter(stack.services.iter_mut().flat_map(|own| &mut own.spec));
        let has_route = specs.iter().flat_map(|spec| &spec.routes).any(is_kept);
        if has_route || specs.iter().all(|spec| spec.ports.is_empty()) {
            return;
        }

        let sites =
            specs.iter().enumerate().filter_map(|(index, spec)| Some((index, site_port(spec)?)));
        let mut sites = Vec::from_iter(sites);
        // A proxy on port 80 stands before the application that is built.
        let has_http =
            |index: usize| specs[index].ports.iter().any(|own| own.published_port == HTTP_PORT);
        if sites.iter().any(|(index, _)| has_http(*index)) {
            sites.retain(|(index, _)| has_http(*index));
        }
        let [(index, port)] = sites[..] else {
            let text = "has no address, because it is unclear which port serves its site; add \
                        x-shoal-ingress in compose.preview.yaml";
            return self.note("stack", self.names.clone, text);
        };
        let spec = &mut specs[index];
        let (host, path) = (main.to_owned(), "/".to_owned());
        spec.routes.push(HttpRoute { host, path, port, ..HttpRoute::default() });
        self.note("service", &spec.name, format!("serves container port {port} as {main}"));
    }

    /// Makes `stack` small, and moves its routes to the preview's `main` host and those beside it.
    pub(super) fn preview(&mut self, main: &str, stack: &mut StackSpec) {
        for volume in &mut stack.volumes {
            volume.mirror_bytes = 0;
        }

        let mut specs = Vec::from_iter(stack.services.iter_mut().flat_map(|own| &mut own.spec));
        for spec in &mut specs {
            self.shrink(spec);
            for route in spec.routes.extract_if(.., |route| !is_kept(route)) {
                self.note("service", &spec.name, format!("does not serve {}", route.host));
            }
        }

        let hosts = specs.iter().flat_map(|spec| &spec.routes).map(|route| route.host.clone());
        let hosts = assign_hosts(main, hosts.collect());
        // An order for each preview would soon reach the rate limits of a public CA.
        let tls = match wildcard::serves(self.store, main, self.names.clone) {
            true => RouteTls::Acme,
            false => RouteTls::Internal,
        };
        for route in specs.iter_mut().flat_map(|spec| &mut spec.routes) {
            if let Some(host) = hosts.get(&route.host) {
                self.note("host", host, format!("replaces {}", route.host));
                route.host.clone_from(host);
            }
            protect(route, tls);
        }
    }

    fn shrink(&mut self, spec: &mut ServiceSpec) {
        if let Some(Mode::Replicated(mode)) = spec.mode.as_mut().and_then(|mode| mode.mode.as_mut())
            && mode.replicas > 1
        {
            mode.replicas = 1;
            self.note("service", &spec.name, "has one replica");
        }
        if let Some(update) = &mut spec.update {
            update.canary = None;
        }
        spec.task.get_or_insert_default().priority = PRIORITY;
    }
}

/// Returns whether a preview has `route`. A redirect would lead to the site that it is a preview of.
fn is_kept(route: &HttpRoute) -> bool {
    route.redirect.is_empty() && !route.host.starts_with('*')
}

/// Returns the container port on which a service probably serves the site: one that it publishes as 80,
/// or else the only one of a built image. A database's or a tool's port must not become public.
fn site_port(spec: &ServiceSpec) -> Option<u32> {
    let ports =
        Vec::from_iter(spec.ports.iter().filter(|port| port.protocol() == PortProtocol::Tcp));
    let is_built = spec.task().image_origin() == ImageOrigin::Local;
    match ports[..] {
        [only] if is_built => Some(only.target_port),
        _ => {
            ports.iter().find(|port| port.published_port == HTTP_PORT).map(|port| port.target_port)
        }
    }
}

/// Gives `route` the certificate of a preview, and keeps search engines away.
fn protect(route: &mut HttpRoute, tls: RouteTls) {
    if route.tls() != RouteTls::None {
        route.set_tls(tls);
    }
    route.certificate = None;
    route.key = None;
    route.headers.retain(|name, _| !name.eq_ignore_ascii_case(ROBOTS_HEADER));
    route.headers.insert(ROBOTS_HEADER.to_owned(), "noindex".to_owned());
}

/// Returns the preview's host for each of `hosts` that is not yet one. The shortest becomes `main`.
fn assign_hosts(main: &str, mut hosts: Vec<String>) -> BTreeMap<String, String> {
    hosts.sort_by(|left, right| (left.len(), left).cmp(&(right.len(), right)));
    hosts.dedup();
    let suffix = format!("-{main}");
    let is_own = |host: &String| {
        host == main || host.strip_suffix(&suffix).is_some_and(|prefix| !prefix.contains('.'))
    };
    let (mut taken, foreign): (Vec<String>, Vec<String>) = hosts.into_iter().partition(is_own);

    let mut assigned = BTreeMap::new();
    for host in foreign {
        let prefix = format!("{:.MAX_PREFIX_LEN$}", host.split('.').next().unwrap_or_default());
        let numbered = (2..).map(|number| format!("{prefix}{number}{suffix}"));
        let mut candidates =
            [main.to_owned(), format!("{prefix}{suffix}")].into_iter().chain(numbered);
        let Some(free) = candidates.find(|candidate| !taken.contains(candidate)) else { continue };
        taken.push(free.clone());
        assigned.insert(host, free);
    }
    assigned
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{port, service_spec};

    #[test]
    fn only_port_80_or_the_only_port_of_a_build_is_taken_for_the_site() {
        for (origin, published, expected) in [
            (ImageOrigin::Local, &[8080][..], Some(1)),
            (ImageOrigin::Local, &[8080, 5678], None),
            (ImageOrigin::Registry, &[5432], None),
            (ImageOrigin::Registry, &[443, 80], Some(2)),
        ] {
            let mut spec = service_spec("web", 1);
            spec.task.get_or_insert_default().set_image_origin(origin);
            for (target_port, number) in (1..).zip(published) {
                spec.ports.push(shoal_proto::v1::PortSpec { target_port, ..port(*number) });
            }
            assert_eq!(site_port(&spec), expected, "{published:?}");
        }
    }

    #[test]
    fn each_host_gets_its_own_label_and_the_shortest_gets_the_main_one() {
        for (hosts, expected) in [
            ("shop.test shop.test", "a.p"),
            ("admin.shop.test shop.test", "admin-a.p a.p"),
            ("app.one.test app.two.test x.test", "app-a.p app2-a.p a.p"),
            ("a.p api-a.p", ""),
            ("a.p shop.test", "shop-a.p"),
            ("a.p x.y-a.p", "x-a.p"),
        ] {
            let assigned = assign_hosts("a.p", hosts.split(' ').map(str::to_owned).collect());
            assert_eq!(Vec::from_iter(assigned.into_values()).join(" "), expected, "{hosts}");
        }
    }
}
