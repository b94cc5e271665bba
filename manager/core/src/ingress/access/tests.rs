//! Tests of which restored routes get the current access rules.

use super::*;
use crate::testing::{service, service_spec, spec_of};

/// Parses routes such as `a.lan/admin=10.0.0.0/8`, with an optional `allow` list. A final `!` on the
/// path strips the prefix.
fn routes(text: &str) -> Vec<HttpRoute> {
    let route = |text: &str| {
        let (location, allow) = text.split_once('=').unwrap_or((text, ""));
        let (host, path) = location.split_once('/').unwrap_or((location, ""));
        HttpRoute {
            host: host.to_owned(),
            path: format!("/{}", path.trim_end_matches('!')),
            strip_prefix: path.ends_with('!'),
            port: 80,
            allow: allow.split_terminator(',').map(str::to_owned).collect(),
            ..HttpRoute::default()
        }
    };
    text.split_whitespace().map(route).collect()
}

#[test]
fn restored_routes_admit_nobody_new_and_stay_open_elsewhere() {
    for (current, restored, expected, is_lost) in [
        ("a.lan=::1", "a.lan", "a.lan=::1", false),
        ("a.lan=::1", "a.lan=::/0", "a.lan=::1", false),
        ("a.lan=::/0", "a.lan=::1", "a.lan=::1", false),
        ("a.lan", "a.lan=::1", "a.lan=::1", false),
        ("a.lan=::1", "b.lan", "b.lan=::1", false),
        ("a.lan=::1 a.lan/hook", "b.lan", "b.lan=::1", false),
        ("a.lan=::1 c.lan", "b.lan", "b.lan", false),
        ("a.lan=::1", "a.lan b.lan", "a.lan=::1 b.lan=::1", false),
        ("a.lan=::1", "a.lan=::1 b.lan", "a.lan=::1 b.lan", false),
        ("a.lan/x=::1", "a.lan a.lan/x=::/0", "a.lan=::1 a.lan/x=::1", false),
        ("a.lan/x=::1", "a.lan/xy", "a.lan/xy=::1", false),
        ("a.lan/x=::1 c.lan", "a.lan/xy", "a.lan/xy", false),
        ("a.lan=::1", "a.lan/x", "a.lan/x=::1", false),
        ("a.lan a.lan/x=::1", "a.lan", "a.lan a.lan/x=::1", false),
        ("a.lan a.lan/x=::1", "b.lan", "b.lan b.lan/x=::1", false),
        ("a.lan a.lan/x=::1", "b.lan/x/y b.lan/z", "b.lan/x/y=::1 b.lan/z", false),
        ("a.lan a.lan/x=::1 c.lan", "b.lan", "b.lan", false),
        ("a.lan=::1 a.lan/x", "a.lan", "a.lan=::1 a.lan/x", false),
        ("a.lan=::1", "*.lan", "*.lan=::1", false),
        ("a.lan=::1 c.lan", "*.lan", "*.lan a.lan=::1", false),
        ("*.lan=::1", "a.lan", "a.lan=::1", false),
        ("a.lan/x/y=::1", "a.lan/x!", "a.lan/x!=::1", false),
        ("a.lan a.lan/x/y=::1", "a.lan/x!", "a.lan/x!", true),
    ] {
        let mut web = service(1, "web", 1);
        spec_of(&mut web).routes = routes(current);
        let mut spec = ServiceSpec { routes: routes(restored), ..service_spec("web", 1) };
        let store = Store::default();

        let notes = keep_in_service(&store, &web, &mut spec);
        assert_eq!(spec.routes, routes(expected), "from {current} to {restored}");
        assert_eq!(notes.is_empty(), restored == expected, "{notes:?}");
        assert_eq!(!lost_in_service(&store, &web, &spec).is_empty(), is_lost, "{current}");

        assert!(keep_in_service(&store, &web, &mut spec).is_empty());
        assert_eq!(spec.routes, routes(expected), "a repetition changes nothing");
    }
}

#[test]
fn comparison_of_too_many_routes_counts_as_a_loss() {
    let paths = |allow: &str| Vec::from_iter((0..500).map(|n| format!("*.lan/p{n}{allow}")));
    let hosts = Vec::from_iter((0..500).map(|n| format!("h{n}.lan")));
    let both = [paths("=::1"), hosts.clone()].concat();
    for (current, restored, expected) in [
        (both.clone(), hosts.clone(), vec![LostRules::unknown()]),
        (both.clone(), both, vec![]),
        (paths(""), hosts, vec![]),
    ] {
        let mut web = service(1, "web", 1);
        spec_of(&mut web).routes = routes(&current.join(" "));
        let mut spec =
            ServiceSpec { routes: routes(&restored.join(" ")), ..service_spec("web", 1) };
        let store = Store::default();

        assert!(keep_in_service(&store, &web, &mut spec).is_empty());
        assert_eq!(lost_in_service(&store, &web, &spec), expected);
    }
}
