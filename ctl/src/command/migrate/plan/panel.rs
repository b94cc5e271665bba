//! Finds what the project gets from a hosting panel or its proxy, and would lose without them.

use std::collections::BTreeSet;
use std::path::Path;

use shoal_proto::v1::{HttpRoute, StackSpec};

use super::{Facts, Plan, abridge, neighbors, specs};
use crate::command::migrate::container::Container;
use crate::command::migrate::docker::{entries, text};

/// The directories in which panels keep, and delete, the files of their applications.
const PANEL_DIRECTORIES: [(&str, &str); 2] =
    [("Dokploy", "/etc/dokploy"), ("Coolify", "/data/coolify")];

/// The types of Traefik middlewares and Caddy directives that can deny access, without underscores.
const ACCESS_CONTROLS: [&str; 10] = [
    "basicauth",
    "digestauth",
    "forwardauth",
    "ipallowlist",
    "ipwhitelist",
    "chain",
    "plugin",
    "remoteip",
    "clientip",
    "import",
];

/// The middleware that Dokploy adds to every site.
const HTTPS_REDIRECT: &str = "redirect-to-https@file";

pub(super) fn check(facts: &Facts, stack: &StackSpec, plan: &mut Plan) {
    for (panel, directory) in PANEL_DIRECTORIES {
        let mounts = facts.own.iter().flat_map(|container| container.mounts());
        let paths: BTreeSet<&str> = mounts
            .filter(|mount| mount.is_volume || plan.in_place.contains(mount.source))
            .map(|mount| neighbors::location(facts, &mount))
            .filter(|path| Path::new(path).starts_with(directory))
            .collect();
        if !paths.is_empty() {
            plan.risks.push(format!(
                "the stack would keep using {}, which {panel} deletes with the application; move \
                 the data out of {directory} before you delete the application or {panel}",
                abridge(&Vec::from_iter(paths))
            ));
        }
    }

    for (name, spec) in specs(stack) {
        let public = spec.routes.iter().filter(|route| is_public(route));
        let public = Vec::from_iter(public.map(|route| format!("{}{}", route.host, route.path)));
        if public.is_empty() {
            continue;
        }

        let replicas = facts.replicas(name).into_iter();
        let controls: BTreeSet<_> =
            replicas.flat_map(|replica| access_controls(facts, replica)).collect();
        if !controls.is_empty() {
            plan.risks.push(format!(
                "{name} would be public at {}, but its proxy may restrict access with {}; set \
                 basic_auth, forward_auth or allow in x-shoal-ingress",
                abridge(&public),
                abridge(&Vec::from_iter(controls))
            ));
        }
    }
}

fn is_public(route: &HttpRoute) -> bool {
    let has_login = route.basic_auth.is_some() || route.forward_auth.is_some();
    !has_login && route.allow.is_empty() && route.redirect.is_empty()
}

/// Returns the labels with lowercase keys, because Traefik ignores their case.
fn labels(container: &Container) -> impl Iterator<Item = (String, &str)> {
    entries(&container.0["Config"]["Labels"]).map(|(key, value)| (key.to_lowercase(), text(value)))
}

/// Returns the names of the container's middlewares and directives that may deny access.
fn access_controls(facts: &Facts, container: &Container) -> Vec<String> {
    let mut names = Vec::new();
    for (key, value) in labels(container) {
        if key.starts_with("caddy") {
            // A matcher can be in the value, as in `caddy.@outside.not: remote_ip 10.0.0.0/8`.
            let matchers = value.split(' ').filter(|word| word.ends_with("_ip"));
            let mut words = key.split('.').chain(matchers);
            names.extend(words.find(|word| is_access_control(word)).map(str::to_owned));
        } else if key.starts_with("traefik.http.routers.") && key.ends_with(".middlewares") {
            let used = value.split(',').map(str::trim).filter(|name| !name.is_empty());
            names.extend(used.filter(|name| may_deny(facts, name)).map(str::to_owned));
        }
    }
    names
}

/// Returns whether a Traefik middleware controls access, or is defined where its type is unknown.
fn may_deny(facts: &Facts, middleware: &str) -> bool {
    let name = middleware.trim_end_matches("@docker").to_lowercase();
    let prefix = format!("traefik.http.middlewares.{name}.");
    let mut all = facts.own.iter().chain(&facts.others).flat_map(labels);
    all.find_map(|(key, _)| key.strip_prefix(&prefix)?.split('.').next().map(is_access_control))
        .unwrap_or(middleware != HTTPS_REDIRECT)
}

/// Ignores the digits with which Caddy labels order their directives, as in `1_basic_auth`.
fn is_access_control(kind: &str) -> bool {
    let letters: String = kind.chars().filter(char::is_ascii_alphabetic).collect();
    ACCESS_CONTROLS.contains(&letters.as_str())
}
