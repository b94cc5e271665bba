//! Converts `x-shoal-ingress:`, the service's routes in the HTTP(S) ingress.

mod backend_tls;
pub(super) mod forward_auth;

use shoal_proto::spec::route::is_private_host;
use shoal_proto::v1::{HttpRoute, PayloadKind, PayloadReference, RouteRateLimit, RouteTls};

use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};
use crate::stack::ProjectIndex;
use crate::syntax_tree::Node;
use crate::value_error::ValueError;

const KEY: &str = "x-shoal-ingress";

pub(super) fn read(
    names: &ProjectIndex<'_>,
    service: &mut Section<'_>,
    log: &mut Log,
) -> Vec<HttpRoute> {
    let path = service.key_path(KEY);
    service.items(KEY).iter().filter_map(|node| route(names, &path, node, log)).collect()
}

fn route(names: &ProjectIndex<'_>, path: &str, node: &Node, log: &mut Log) -> Option<HttpRoute> {
    let mut section = Section::new(path, node);
    let secret = |key: &str| secret(names, key);
    let prefix = section.text("path").unwrap_or_default();

    let mut route = HttpRoute {
        host: section.text("host")?.to_ascii_lowercase(),
        path: match prefix.trim_end_matches('/') {
            "" => "/".to_owned(),
            prefix => prefix.to_owned(),
        },
        port: section.parsed("port", log, parse_int::<u32>).unwrap_or(0),
        http2: section.flag("http2").unwrap_or(false),
        backend_tls: backend_tls::read(names, &mut section, node, log),
        strip_prefix: section.flag("strip_prefix").unwrap_or(false),
        redirect: section.text("redirect").unwrap_or_default(),
        redirect_status: section.parsed("redirect_status", log, parse_int::<u32>).unwrap_or(0),
        headers: section.labels("headers"),
        basic_auth: section.parsed("basic_auth", log, secret),
        forward_auth: forward_auth::read(names, &mut section, log),
        allow: section.texts("allow"),
        compress: section.flag("compress").unwrap_or(false),
        rate_limit: section.subsection("rate_limit").map(|mut limit| RouteRateLimit {
            requests: limit.parsed("requests", log, parse_int::<u32>).unwrap_or(0),
            period: limit.duration("period"),
            burst: limit.parsed("burst", log, parse_int::<u32>),
        }),
        max_body: section.parsed("max_body", log, parse_int::<u64>),
        response_timeout: section.duration("response_timeout"),
        idle_timeout: section.duration("idle_timeout"),
        hold_timeout: section.duration("hold_timeout"),
        drain_timeout: section.duration("drain_timeout"),
        sticky_cookie: section.text("sticky_cookie").unwrap_or_default(),
        access_log: section.flag("access_log").unwrap_or(false),
        ..HttpRoute::default()
    };

    if node.get("tls").and_then(Node::as_map).is_some() {
        let mut tls = section.subsection("tls")?;
        route.set_tls(RouteTls::Secret);
        route.key = tls.parsed("key_secret", log, secret);
        route.certificate = Some(tls.parsed("secret", log, secret)?);
    } else if let Some(tls) = section.parsed("tls", log, tls_mode) {
        route.set_tls(tls);
    } else if is_private_host(&route.host) {
        route.set_tls(RouteTls::Internal);
    }
    section.finish(log);

    if let Err(error) = route.check() {
        let location = node.get(error.field).unwrap_or(node).location;
        if !log.has_error_at(location) {
            log.error(location, format!("{path}: {error}"));
        }
    }
    Some(route)
}

fn tls_mode(text: &str) -> Result<RouteTls, ValueError> {
    let mut modes = [RouteTls::Acme, RouteTls::Internal, RouteTls::None].into_iter();
    let invalid = || ValueError::invalid("value", text, "acme, internal, none or {secret: NAME}");
    modes.find(|mode| mode.name() == text).ok_or_else(invalid)
}

fn secret(names: &ProjectIndex<'_>, key: &str) -> Result<PayloadReference, ValueError> {
    let expected = "the name of a secret that is declared under the top-level secrets";
    let name = names.payload(PayloadKind::Secret, key);
    Ok(PayloadReference {
        kind: PayloadKind::Secret.into(),
        name: name.ok_or_else(|| ValueError::invalid("secret", key, expected))?.to_owned(),
        payload_id: key.to_owned(),
        ..PayloadReference::default()
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{LoadOptions, SourceFile, load_stack};

    /// Loads one file per value, and returns the merged routes and the number of secrets.
    fn load(values: &[&str]) -> Result<(Vec<HttpRoute>, usize), String> {
        let file = |value: &&str| {
            let secrets = "secrets: {pem: {file: pem}, users: {file: users}}";
            let text = format!("{secrets}\nservices:\n  web:\n    image: a\n    {KEY}: {value}\n");
            SourceFile::new("compose.yml", text)
        };
        let options = LoadOptions {
            project_name: None,
            default_name: "shop",
            working_dir: "/srv/shop",
            environment: &BTreeMap::new(),
            profiles: &[],
        };
        let none = |_: &str| Err(std::io::ErrorKind::NotFound.into());
        let stack = load_stack(values.iter().map(file).collect(), &options, &none);
        let spec = stack.map_err(|errors| errors.to_string())?.spec;
        Ok((spec.services[0].spec.clone().unwrap().routes, spec.payloads.len()))
    }

    #[test]
    fn expands_and_merges_routes_by_host_and_path() {
        let (routes, secrets) = load(&[
            "Shop.example.com:8000",
            "['shop.lan/api/:1', 'x.org:2']",
            "{host: x.org, path: /, port: 3, tls: {secret: pem}, basic_auth: users, max_body: 1k}",
        ])
        .unwrap();
        let summary = |route: &HttpRoute| {
            format!("{}{} {} {}", route.host, route.path, route.port, route.tls().name())
        };
        assert_eq!(
            routes.iter().map(summary).collect::<Vec<_>>(),
            ["shop.example.com/ 8000 acme", "shop.lan/api 1 internal", "x.org/ 3 secret"]
        );
        assert_eq!((routes[2].max_body, secrets), (Some(1024), 2));
    }

    #[test]
    fn reads_both_forms_of_a_rate_limit() {
        let read = |limit: &str| {
            let (routes, _) = load(&[&format!("{{host: x.org, port: 1, rate_limit: {limit}}}")])?;
            let limit = routes[0].rate_limit.expect(limit);
            Ok::<_, String>((limit.interval().as_millis(), limit.burst_size()))
        };
        assert_eq!(read("120/m"), Ok((500, 120)));
        assert_eq!(read("5/10s"), Ok((2000, 5)));
        assert_eq!(read("{requests: 10, burst: 3}"), Ok((100, 3)));
        for invalid in ["10", "''", "0/s", "1/", "1/0s", "1/25h", "{}", "{requests: 1, burst: 0}"] {
            read(invalid).expect_err(invalid);
        }
    }

    #[test]
    fn rejects_invalid_routes() {
        for (value, expected) in [
            ("x.org", "expected HOST[/PATH]:CONTAINER_PORT"),
            ("https://x.org:80", "expected HOST[/PATH]:CONTAINER_PORT"),
            ("x.org:70000", "invalid port"),
            ("10.0.0.1:80", "invalid host"),
            ("'a.*.org:80'", "invalid host"),
            ("x.org/a/../b:80", "invalid path"),
            ("['x.org:1', 'X.org/:2']", "defined twice"),
            ("{port: 80}", "host: is missing"),
            ("{host: x.org}", "invalid port"),
            ("{host: x.org, redirect: y.org}", "invalid redirect"),
            ("{host: '*.lan', port: 1, backend_tls: true}", "a server_name for a wildcard"),
            ("{host: x.org, port: 1, backend_tls: {ca_config: pem}}", "invalid config"),
            ("{host: x.org, port: 1, backend_tls: {ca_secret: pem, verify: false}}", "no CA"),
            ("{host: x.org, port: 1, backend_tls: {server_name: 'a b'}}", "a DNS name"),
            ("{host: x.org, port: 1, tls: pem}", "{secret: NAME}"),
            ("{host: x.org, port: 1, tls: {key_secret: pem}}", "secret: is missing"),
            ("{host: x.org, port: 1, basic_auth: ''}", "invalid secret"),
            ("{host: x.org, port: 1, allow: ''}", "invalid allow"),
            ("{host: x.org, port: 1, allow: ['${UNSET}']}", "invalid allow"),
            ("{host: x.org, port: 1, basic_auth: '${UNSET}'}", "invalid secret"),
            ("{host: x.org, port: 1, allow: []}", "protects nothing"),
            ("{host: x.org, port: 1, allow: null}", "protects nothing"),
            ("{host: x.org, port: 1, basic_auth: null}", "protects nothing"),
            ("{host: x.org, port: 1, headers: {Content-Length: 1}}", "invalid headers"),
            ("{host: x.org, port: 1, response_timeout: 0s}", "invalid response_timeout"),
        ] {
            let error = load(&[value]).expect_err(value);
            assert!(error.contains(expected), "{value}: {error}");
        }
    }
}
