//! Converts a route's `forward_auth:`, and warns of other ways to the pages that it protects.

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_proto::v1::{ForwardAuth, HttpRoute, PortProtocol, PortSpec, ServiceSpec};

use super::backend_tls;
use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::stack::ProjectIndex;

const KEY: &str = "forward_auth";
/// Maximum number of protected routes that are compared with all other routes.
const MAX_COMPARED_ROUTES: usize = 100;

pub(super) fn read(
    names: &ProjectIndex<'_>,
    route: &mut Section<'_>,
    log: &mut Log,
) -> Option<ForwardAuth> {
    let node = route.take(KEY)?;
    let mut section = Section::new(&route.key_path(KEY), node);
    let auth = ForwardAuth {
        url: section.text("url").unwrap_or_default(),
        headers: section.texts("headers"),
        sign_in: section.text("sign_in").unwrap_or_default(),
        timeout: section.duration("timeout"),
        backend_tls: backend_tls::read(names, &mut section, node, log),
    };
    section.finish(log);
    Some(auth)
}

/// Warns if clients can reach a protected route's pages without passing its check.
pub(crate) fn warn_of_bypasses(spec: &ServiceSpec, service: &Section<'_>, log: &mut Log) {
    let mut warnings = BTreeSet::new();
    let protected = spec.routes.iter().filter(|route| route.forward_auth.is_some());
    for route in protected.take(MAX_COMPARED_ROUTES) {
        let Some(port) = route.target_port() else { continue };
        if spec.ports.iter().any(|published| exposes(published, route.port)) {
            warnings.insert(format!(
                "port {port} is published, so clients can bypass {KEY} and forge its headers; \
                 remove it from ports"
            ));
        }
        if let Some(open) = spec.routes.iter().find(|other| bypasses(other, route)) {
            warnings.insert(format!(
                "route {}{} serves the pages of {}{} without {KEY}; protect both routes",
                open.host, open.path, route.host, route.path
            ));
        }
    }
    for warning in warnings {
        log.warn_at(service.location(), &service.path(), &warning);
    }
}

fn exposes(published: &PortSpec, port: u32) -> bool {
    published.protocol() == PortProtocol::Tcp
        && port.checked_sub(published.target_port).is_some_and(|at| at <= published.extra_ports)
        // A deploy binds a port without an address to loopback.
        && published.host_ip.parse::<IpAddr>().is_ok_and(|address| !address.is_loopback())
}

/// Returns whether `other` admits anyone to all the paths that tasks receive from `protected`.
fn bypasses(other: &HttpRoute, protected: &HttpRoute) -> bool {
    let at_task = |route: &HttpRoute| match route.strip_prefix {
        true => "/".to_owned(),
        false => format!("{}/", route.path.trim_end_matches('/')),
    };
    let is_open =
        other.forward_auth.is_none() && other.basic_auth.is_none() && other.allow.is_empty();
    is_open
        && other.target_port() == protected.target_port()
        && (other.host != protected.host || other.strip_prefix || protected.strip_prefix)
        && at_task(protected).starts_with(&at_task(other))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::{LoadOptions, SourceFile, load_stack};

    /// Returns the errors or warnings for a route with `auth`, followed by the lines `rest`.
    fn remarks(auth: &str, rest: &str) -> String {
        let text = format!(
            "services:\n web:\n  image: a\n  x-shoal-ingress:\n  \
             - {{host: a.lan, path: /x, port: 80, forward_auth: {auth}}}\n  {rest}\n"
        );
        let options = LoadOptions {
            project_name: None,
            default_name: "shop",
            working_dir: "/srv/shop",
            environment: &BTreeMap::new(),
            profiles: &[],
        };
        let none = |_: &str| Err(std::io::ErrorKind::NotFound.into());
        match load_stack(vec![SourceFile::new("compose.yml", text)], &options, &none) {
            Ok(stack) => stack.warnings.iter().map(ToString::to_string).collect(),
            Err(errors) => format!("rejected: {errors}"),
        }
    }

    #[test]
    fn invalid_or_empty_settings_never_turn_the_check_off() {
        for auth in [
            "''",
            "{}",
            "null",
            "'${UNSET}'",
            "{url: '${UNSET}'}",
            "{url: 'auth:80'}",
            "{url: 'http://auth:70000'}",
            "{url: 'http://user@auth'}",
            "{url: 'http://auth', header: [X]}",
            "{url: 'http://auth', headers: [Content_Length]}",
            "{url: 'http://auth', headers: ['X-*']}",
            "{url: 'http://auth', sign_in: login}",
            "{url: 'http://auth', timeout: 0s}",
        ] {
            assert!(remarks(auth, "").starts_with("rejected"), "{auth}");
        }
    }

    #[test]
    fn other_ways_to_protected_pages_cause_a_warning() {
        for (rest, is_bypass) in [
            ("ports: ['0.0.0.0:8080:80']", true),
            ("ports: ['8080:80']", false),
            ("ports: ['0.0.0.0:8080:81']", false),
            ("- b.lan:80", true),
            ("- {host: a.lan, path: /open, port: 80, strip_prefix: true}", true),
            ("- a.lan:80", false),
            ("- b.lan/x/hooks:80", false),
        ] {
            let text = remarks("{url: 'http://auth'}", rest);
            assert!(
                !text.starts_with("rejected") && text.is_empty() != is_bypass,
                "{rest}: {text}"
            );
        }
    }
}
