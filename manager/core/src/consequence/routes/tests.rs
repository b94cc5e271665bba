//! Tests of kept, lost and bypassed access rules.

use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{
    DeployStackRequest, HttpRoute, PayloadReference, PayloadSpec, PortProtocol, PortSpec,
    SecretChoice, ServiceSpec, StackPayload, StackSpec,
};

use super::*;
use crate::consequence::history_fixture::{Fixture, Outcome, route, route_with_auth};
use crate::deploy::{self, ServiceRollbackOptions};
use crate::stack::history::{self, RollbackOptions};
use crate::testing::{declared, port, stack_spec};

const GOING_BACK: [Origin; 3] = [Origin::Rollback, Origin::AutomaticRollback, Origin::Restore];

fn app(routes: &[HttpRoute]) -> StackSpec {
    let mut spec = stack_spec("app", &["web"]);
    declared(&mut spec, "web").routes = routes.to_vec();
    spec
}

fn restricted() -> HttpRoute {
    HttpRoute { allow: vec!["10.0.0.0/8".to_owned()], ..route("a.lan") }
}

fn with_password() -> StackSpec {
    let [payload_id, name] = ["users", "app_users"].map(str::to_owned);
    let secret = StackPayload {
        key: payload_id.clone(),
        spec: Some(PayloadSpec { name: name.clone(), ..PayloadSpec::default() }),
        data: format!("ann:$2{}", "x".repeat(58)).into_bytes(),
        ..StackPayload::default()
    };
    let basic_auth = Some(PayloadReference { payload_id, name, ..PayloadReference::default() });
    StackSpec { payloads: vec![secret], ..app(&[HttpRoute { basic_auth, ..route("a.lan") }]) }
}

fn with_auth_service() -> StackSpec {
    let mut spec = stack_spec("app", &["web", "auth"]);
    declared(&mut spec, "web").routes = vec![route_with_auth("a.lan", "http://auth:1")];
    declared(&mut spec, "auth").routes =
        vec![HttpRoute { path: "/login".into(), ..route("a.lan") }];
    spec
}

#[test]
fn going_back_keeps_each_rule_and_what_it_needs() {
    for protected in [app(&[restricted()]), with_password(), with_auth_service()] {
        let deployed = Fixture::new(&[app(&[route("a.lan")]), protected]);
        let routed = |fixture: &Fixture| -> Vec<HttpRoute> {
            let services = fixture.cluster.store.routed_services();
            services.flat_map(|service| service.routes().to_vec()).collect()
        };

        for (fixture, outcome) in ways_back(&deployed) {
            assert!(outcome.asked.is_empty(), "{outcome:?}");
            assert!(outcome.messages.contains("keeping the current"), "{outcome:?}");
            assert_eq!(routed(&fixture), routed(&deployed), "{outcome:?}");
        }
    }
}

/// Returns the result of each way back to revision 1.
fn ways_back(deployed: &Fixture) -> Vec<(Fixture, Outcome)> {
    let results = GOING_BACK.map(Some).into_iter().chain([None]).map(|origin| {
        let mut fixture = deployed.clone();
        let outcome = match origin {
            Some(origin) => fixture.roll_back(origin, 1, false),
            None => fixture.roll_back_web(SecretChoice::Unspecified),
        };
        (fixture, outcome)
    });
    results.collect()
}

fn with_port(routes: &[HttpRoute], port: PortSpec) -> StackSpec {
    let mut spec = app(routes);
    declared(&mut spec, "web").ports = vec![port];
    spec
}

#[test]
fn going_back_does_not_expose_a_protected_backend() {
    for protected in [app(&[restricted()]), with_password(), with_auth_service()] {
        for (earlier, host) in [
            (with_port(&[], port(8080)), "a.lan"),
            (with_port(&[route("a.lan")], port(8080)), "a.lan"),
            (with_port(&[route("old.lan")], port(8080)), "old.lan"),
            (app(&[route("old.lan")]), "old.lan"),
        ] {
            let deployed = Fixture::new(&[earlier, protected.clone()]);
            let guard = deployed.spec("app_web").routes[0].clone();
            let expected = [HttpRoute { host: host.to_owned(), ..guard }];

            for (fixture, outcome) in ways_back(&deployed) {
                assert!(outcome.asked.is_empty(), "{outcome:?}");
                assert!(outcome.messages.contains("keeping the current"), "{outcome:?}");
                assert_eq!(fixture.spec("app_web").routes, expected, "{outcome:?}");
                assert!(fixture.spec("app_web").ports.is_empty(), "{outcome:?}");
            }
        }
    }
}

/// Builds the stack `app` with the secrets of `base`, and a `frontend` service if that has routes.
fn site(base: &StackSpec, web: &[HttpRoute], frontend: &[HttpRoute]) -> StackSpec {
    let mut spec = app(web);
    if !frontend.is_empty() {
        spec = stack_spec("app", &["web", "frontend"]);
        declared(&mut spec, "web").routes = web.to_vec();
        declared(&mut spec, "frontend").routes = frontend.to_vec();
    }
    StackSpec { payloads: base.payloads.clone(), ..spec }
}

#[test]
fn going_back_does_not_lock_a_public_site() {
    let public = || route("a.lan");
    let mistyped = || HttpRoute { port: 81, ..public() };
    for mut base in [app(&[restricted()]), with_password()] {
        let rule = declared(&mut base, "web").routes[0].clone();
        let path = || HttpRoute { path: "/admin".to_owned(), ..rule.clone() };
        let host = || HttpRoute { host: "admin.lan".to_owned(), ..rule.clone() };

        for (earlier, web, frontend) in [
            (vec![public(), path()], vec![path()], vec![public()]),
            (vec![public(), path()], vec![mistyped(), path()], vec![]),
            (vec![public(), path()], vec![path()], vec![]),
            (vec![public(), host()], vec![host()], vec![public()]),
            (vec![public(), host()], vec![mistyped(), host()], vec![]),
            (vec![public(), host()], vec![host()], vec![]),
            (vec![public(), host()], vec![host()], vec![route("b.lan")]),
            // The rule is new, but the site is still public.
            (vec![public()], vec![host()], vec![public()]),
            (vec![public()], vec![mistyped(), host()], vec![]),
        ] {
            let mut deployed = Fixture::new(&[site(&base, &earlier, &[])]);
            let expected = deployed.spec("app_web").routes.clone();
            deployed.deploy(Origin::Deploy, &site(&base, &web, &frontend), None);

            // A service cannot take its route back from another service on its own.
            let service_rollback = frontend.is_empty().then_some(None);
            for origin in GOING_BACK.map(Some).into_iter().chain(service_rollback) {
                let mut fixture = deployed.clone();
                let outcome = match origin {
                    Some(origin) => fixture.roll_back(origin, 1, false),
                    None => fixture.roll_back_web(SecretChoice::Unspecified),
                };
                assert!(outcome.asked.is_empty(), "from {web:?}: {outcome:?}");
                assert_eq!(fixture.spec("app_web").routes, expected, "from {web:?}: {outcome:?}");
            }
        }
    }
}

#[test]
fn port_beside_a_rule_of_the_earlier_revision_stays_closed() {
    for routes in [vec![restricted()], vec![restricted(), route("b.lan")]] {
        let deployed = Fixture::new(&[with_port(&routes, port(8080)), app(&[restricted()])]);
        for (fixture, outcome) in ways_back(&deployed) {
            assert!(outcome.asked.is_empty(), "{outcome:?}");
            assert_eq!(fixture.spec("app_web").routes, routes, "{outcome:?}");
            assert!(fixture.spec("app_web").ports.is_empty(), "{outcome:?}");
        }
    }
}

#[test]
fn port_that_is_not_left_out_is_harmless_or_needs_consent() {
    let closed = || app(&[restricted()]);
    for (earlier, current, asks) in [
        (PortSpec { host_ip: "127.0.0.1".to_owned(), ..port(8080) }, closed(), false),
        (PortSpec { target_port: 22, ..port(8080) }, closed(), false),
        (port(8080), app(&[restricted(), route("b.lan")]), true),
        (port(8080), with_port(&[restricted()], port(8081)), false),
        (PortSpec { extra_ports: 5, ..port(8080) }, closed(), true),
    ] {
        let deployed = Fixture::new(&[with_port(&[], earlier), current]);
        for (fixture, outcome) in ways_back(&deployed) {
            assert_eq!(outcome.asked == [Kind::PublicRoute], asks, "{outcome:?}");
            assert_eq!(fixture.spec("app_web").ports.len(), 1, "{outcome:?}");
        }
    }
}

#[test]
fn port_does_not_bypass_the_rule_for_one_path() {
    let admin = HttpRoute { path: "/admin".to_owned(), ..restricted() };
    let current = app(&[route("a.lan"), admin]);

    // Without a route, the port is the only way to the open paths.
    for (routes, asks) in [(vec![route("a.lan")], false), (vec![], true)] {
        let deployed = Fixture::new(&[with_port(&routes, port(8080)), current.clone()]);
        for (fixture, outcome) in ways_back(&deployed) {
            assert_eq!(outcome.asked == [Kind::PublicRoute], asks, "{outcome:?}");
            assert!(asks || fixture.spec("app_web").ports.is_empty(), "{outcome:?}");
        }
    }
}

#[test]
fn port_stays_closed_beside_an_open_host_and_after_a_change_of_port() {
    let both_hosts = [restricted(), route("b.lan")];
    for (earlier, current) in [
        (both_hosts.to_vec(), both_hosts.to_vec()),
        (vec![route("b.lan")], both_hosts.to_vec()),
        (vec![route("a.lan")], vec![HttpRoute { port: 81, ..restricted() }]),
    ] {
        let deployed = Fixture::new(&[with_port(&earlier, port(8080)), app(&current)]);
        for (fixture, outcome) in ways_back(&deployed) {
            assert!(outcome.asked.is_empty(), "{outcome:?}");
            assert!(fixture.spec("app_web").ports.is_empty(), "{outcome:?}");
        }
    }
}

#[test]
fn earlier_version_that_is_open_on_another_host_and_port_needs_consent() {
    let mut moved = app(&[HttpRoute { port: 81, ..restricted() }]);
    let task = declared(&mut moved, "web").task.get_or_insert_default();
    task.container.get_or_insert_default().image = "web:2".to_owned();

    for (earlier, asks) in [
        (with_port(&[], port(8080)), true),
        (app(&[route("old.lan")]), true),
        (app(&[HttpRoute { host: "old.lan".to_owned(), ..restricted() }]), false),
        (app(&[route("a.lan")]), false),
        (app(&[]), false),
    ] {
        for (_, outcome) in ways_back(&Fixture::new(&[earlier, moved.clone()])) {
            assert_eq!(outcome.asked == [Kind::PublicRoute], asks, "{outcome:?}");
        }
    }
}

#[test]
fn rule_that_cannot_be_kept_needs_consent() {
    let stripped = HttpRoute { path: "/app".to_owned(), strip_prefix: true, ..route("a.lan") };
    let admin = HttpRoute { path: "/app/admin".to_owned(), ..restricted() };
    let deployed = Fixture::new(&[app(&[stripped]), app(&[route("a.lan"), admin])]);

    for origin in GOING_BACK {
        assert_eq!(deployed.clone().roll_back(origin, 1, false).asked, [Kind::PublicRoute]);
    }
    let outcome = deployed.clone().roll_back_web(SecretChoice::Unspecified);
    assert_eq!(outcome.asked, [Kind::PublicRoute]);
}

#[test]
fn consent_restores_the_earlier_routes_exactly() {
    for protected in [app(&[restricted()]), with_password(), with_auth_service()] {
        let deployed = Fixture::new(&[app(&[route("a.lan")]), protected]);
        let kept = deployed.clone().roll_back(Origin::Rollback, 1, false);
        assert!(kept.messages.contains("--accept public-route"), "{kept:?}");

        for is_stack_rollback in [true, false] {
            let mut fixture = deployed.clone();
            let outcome = fixture.change(Origin::Rollback, |store, context, changes| {
                let web = store.service_by_name("app_web").unwrap();
                if is_stack_rollback {
                    let first = store.stack_revisions(web.stack.unwrap()).next().unwrap();
                    let options = RollbackOptions { drop_access_rules: true, ..Default::default() };
                    history::roll_back(store, first, options, context, changes).unwrap();
                } else {
                    let options =
                        ServiceRollbackOptions { drop_access_rules: true, ..Default::default() };
                    deploy::roll_back_service(store, web, 0, options, context, changes).unwrap();
                }
                Vec::new()
            });
            assert!(outcome.asked.contains(&Kind::PublicRoute), "{outcome:?}");
            assert_eq!(fixture.spec("app_web").routes, [route("a.lan")]);
        }
    }
}

#[test]
fn question_lists_every_route_that_consent_opens() {
    let stripped = HttpRoute { path: "/app".to_owned(), strip_prefix: true, ..route("a.lan") };
    let admin = HttpRoute { path: "/app/admin".to_owned(), ..restricted() };
    let keepable = HttpRoute { host: "b.lan".to_owned(), ..restricted() };
    let mut fixture =
        Fixture::new(&[app(&[stripped, route("b.lan")]), app(&[admin, keepable, route("c.lan")])]);

    assert_eq!(fixture.clone().roll_back(Origin::Rollback, 1, false).asked, [Kind::PublicRoute; 2]);
    assert_eq!(fixture.roll_back_web(SecretChoice::Unspecified).asked, [Kind::PublicRoute; 2]);
}

fn edit_web(fixture: &mut Fixture, edit: impl FnOnce(&mut ServiceSpec)) -> Outcome {
    fixture.change(Origin::Edit, |store, context, changes| {
        let web = store.service_by_name("app_web").unwrap();
        let mut spec = (*web.spec).clone();
        edit(&mut spec);
        deploy::update_service(store, web, 0, spec, context, changes).unwrap();
        Vec::new()
    })
}

#[test]
fn removing_a_rule_needs_consent_and_editing_it_does_not() {
    let allowing = |range: &str| HttpRoute { allow: vec![range.to_owned()], ..route("a.lan") };
    let at = |path: &str, route| HttpRoute { path: path.to_owned(), ..route };
    let site = || route("a.lan");
    for (current, next, asks) in [
        (vec![restricted()], vec![site()], true),
        (vec![restricted()], vec![allowing("0.0.0.0/0")], true),
        (vec![restricted()], vec![route("b.lan")], true),
        (vec![restricted()], vec![restricted(), at("/hook", site())], true),
        (vec![site(), at("/admin", restricted())], vec![site()], true),
        (vec![restricted()], vec![allowing("192.0.2.0/24")], false),
        (vec![restricted()], vec![HttpRoute { host: "b.lan".to_owned(), ..restricted() }], false),
        (vec![restricted()], vec![restricted()], false),
        (vec![restricted()], vec![], false),
        (vec![site()], vec![restricted()], false),
    ] {
        let deployed = Fixture::new(&[app(&current)]);
        let deploy = |origin| deployed.clone().deploy(origin, &app(&next), None);
        let edited = edit_web(&mut deployed.clone(), |spec| spec.routes.clone_from(&next));
        for outcome in [deploy(Origin::Deploy), deploy(Origin::GitSync), edited] {
            assert_eq!(
                outcome.asked,
                Vec::from_iter(asks.then_some(Kind::PublicRoute)),
                "{next:?}"
            );
        }
    }

    let protected = Fixture::new(&[app(&[restricted()])]);
    assert!(protected.clone().deploy(Origin::Deploy, &with_password(), None).asked.is_empty());
    let published = protected.clone().deploy(Origin::Deploy, &with_port(&[], port(8080)), None);
    assert_eq!(published.asked, [Kind::PublicRoute]);
}

/// Deploys `spec` as a request does. Returns the questions, and the host address of its port.
fn request(fixture: &mut Fixture, spec: &StackSpec, consent: Consent) -> (Vec<Kind>, String) {
    let request = DeployStackRequest { spec: Some(spec.clone()), ..Default::default() };
    let outcome = fixture.change(Origin::Deploy, |store, context, changes| {
        deploy::decide_deploy(store, &request, consent, context, changes).unwrap().warnings
    });
    let host_ip = fixture.spec("app_web").ports[0].host_ip.clone();
    assert_eq!(outcome.messages.contains("only on 127.0.0.1"), host_ip == "127.0.0.1");
    (outcome.asked, host_ip)
}

#[test]
fn port_of_a_restricted_route_is_open_only_with_an_address_or_with_consent() {
    let none = Consent::default();
    let plain = with_port(&[restricted()], port(8080));
    let explicit = with_port(&[restricted()], PortSpec { host_ip: "0.0.0.0".into(), ..port(8080) });
    let confined = (Vec::new(), "127.0.0.1".to_owned());

    let fixture = &mut Fixture::new(&[with_port(&[route("a.lan")], port(8080))]);
    assert_eq!(request(fixture, &plain, none), confined);
    assert_eq!(request(fixture, &explicit, none), (Vec::new(), "0.0.0.0".to_owned()));
    assert_eq!(request(fixture, &plain, none), confined);

    // The fixture reviews without consent, so it shows the question that the consent answers.
    let accepted = request(fixture, &plain, none.with(Kind::BypassedRoute));
    assert_eq!(accepted, (vec![Kind::BypassedRoute], String::new()));
    assert_eq!(request(fixture, &plain, none), (Vec::new(), String::new()));
    assert_eq!(request(fixture, &with_port(&[restricted()], port(8081)), none), confined);

    for harmless in [
        PortSpec { target_port: 22, ..port(8080) },
        PortSpec { protocol: PortProtocol::Udp.into(), ..port(8080) },
    ] {
        let spec = with_port(&[restricted()], harmless);
        assert_eq!(request(&mut Fixture::new(&[]), &spec, none), (Vec::new(), String::new()));
    }
    let range = with_port(&[restricted()], PortSpec { extra_ports: 5, ..port(8080) });
    assert_eq!(request(&mut Fixture::new(&[]), &range, none).0, [Kind::BypassedRoute]);
}

#[test]
fn existing_bypass_stays_open_and_is_asked_about_once() {
    let open = with_port(&[restricted()], port(8080));
    let fixture = &mut Fixture::new(std::slice::from_ref(&open));
    let consent = |fixture: &Fixture| {
        bypass::among(&[fixture.cluster.store.service_by_name("app_web").unwrap()])[0].consent
    };
    assert!(edit_web(fixture, |spec| spec.sticky = true).asked.is_empty());
    assert_eq!(consent(fixture), BypassConsent::Missing);

    for asked in [vec![Kind::BypassedRoute], Vec::new()] {
        assert_eq!(request(fixture, &open, Consent::default()), (asked, String::new()));
        assert_eq!(consent(fixture), BypassConsent::Recorded);
    }
}

#[test]
fn edit_that_starts_a_bypass_needs_consent() {
    let mut fixture = Fixture::new(&[app(&[restricted()])]);
    let published = edit_web(&mut fixture, |spec| spec.ports = vec![port(8080)]);
    assert_eq!(published.asked, [Kind::BypassedRoute]);
    let scaled = fixture.change(Origin::Edit, |store, context, changes| {
        let web = store.service_by_name("app_web").unwrap();
        deploy::scale_service(store, web, 2, context, changes).unwrap();
        Vec::new()
    });
    assert!(scaled.asked.is_empty() && scaled.messages.is_empty(), "{scaled:?}");

    let mut fixture = Fixture::new(&[with_port(&[], port(8080))]);
    let routed = edit_web(&mut fixture, |spec| spec.routes = vec![restricted()]);
    assert_eq!(routed.asked, [Kind::BypassedRoute]);
}
