//! Tests of who can use, replace or ignore a route's auth service.

use shoal_proto::PROTOCOL_VERSION;

use super::ownership::cluster_at;
use super::*;
use crate::dispatch::catalog::{Catalog, discovery};
use crate::ingress::list_routes;
use crate::store::{Change, Key};

/// Builds stack `a`, whose service `web` has a protected and an open route.
fn protected(url: &str) -> StackSpec {
    let mut spec = stack_spec("a", &["web", "auth"]);
    let route = |path: &str, forward_auth| v1::HttpRoute {
        host: "a.lan".to_owned(),
        path: path.to_owned(),
        port: 80,
        forward_auth,
        ..Default::default()
    };
    let auth = v1::ForwardAuth { url: url.to_owned(), ..Default::default() };
    declared(&mut spec, "web").routes = vec![route("/", Some(auth)), route("/open", None)];
    spec
}

fn propose(cluster: &mut Cluster, spec: StackSpec) -> Result<Vec<Change>, DeployError> {
    let (result, changes) = cluster
        .propose(|store, context, changes| deploy_stack(store, spec, true, context, changes));
    result.map(|_| changes)
}

#[track_caller]
fn assert_rejected(cluster: &mut Cluster, url: &str, expected: &str) {
    let error = propose(cluster, protected(url)).unwrap_err().to_string();
    assert!(error.contains(expected), "{error}");
}

/// Deploys a stack, and checks that the catalog's incremental update misses nothing.
fn publish(cluster: &mut Cluster, spec: StackSpec) {
    let mut catalog = Catalog::from_store(&cluster.store);
    let changes = propose(cluster, spec).unwrap();
    let events = cluster.apply(changes);
    catalog.observe(&cluster.store, &events);
    assert_eq!(catalog, Catalog::from_store(&cluster.store));
}

fn frontend(cluster: &Cluster, service: &str) -> v1::ServiceFrontend {
    discovery::frontend(&cluster.store, cluster.store.service_by_name(service).unwrap())
}

fn resolved_url(cluster: &Cluster) -> String {
    frontend(cluster, "a_web").routes[0].forward_auth.clone().unwrap().url
}

#[test]
fn auth_service_of_another_stack_needs_a_grant_for_its_port() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    publish(cluster, stack_spec("sso", &["auth"]));
    publish(cluster, protected("http://auth:1"));
    assert_needs(cluster, &protected("http://auth:2"), "ok");
    assert_needs(cluster, &protected("http://auth.sso:1/x"), "auth=auth.sso:1");
    assert_rejected(cluster, "http://sso_auth:1", "write auth.sso");
    assert_rejected(cluster, "http://169.254.169.254", "no such service");
    publish(cluster, protected("http://auth.sso:1/x"));
    assert!(frontend(cluster, "a_auth").routes.is_empty());
    assert_needs(cluster, &protected("http://auth.sso:1/x"), "ok");
    assert_needs(cluster, &protected("http://auth.sso:1/admin"), "auth=auth.sso:1");
}

#[test]
fn service_with_the_same_full_name_cannot_replace_the_auth_service() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    let remove = |cluster: &mut Cluster| {
        let service = cluster.store.service_by_name("x_y_z").unwrap().clone();
        let id = service.id;
        cluster.commit(|_, context, changes| {
            crate::deploy::remove_service(&service, context, changes)
        });
        let revisions = cluster.store.revisions(id).map(|revision| Key::Revision(revision.id));
        for key in revisions.chain([Key::Service(id)]).collect::<Vec<_>>() {
            cluster.delete(key);
        }
    };
    publish(cluster, stack_spec("x_y", &["z"]));
    publish(cluster, protected("http://z.x_y:9"));
    assert_eq!(frontend(cluster, "x_y_z").routes[0].port, 9);
    remove(cluster);
    publish(cluster, stack_spec("x", &["y_z"]));
    assert_eq!(resolved_url(cluster), "");
    assert!(frontend(cluster, "x_y_z").routes.is_empty());
    assert_eq!(list_routes(&cluster.store, None)[0].error, "the auth service z.x_y does not exist");
    remove(cluster);
    publish(cluster, stack_spec("x_y", &["z"]));
    assert_eq!(resolved_url(cluster), "http://x_y_z:9/");
}

#[test]
fn sidecar_cannot_route_to_a_protected_port() {
    let (cluster, mut spec) = (&mut cluster_at(PROTOCOL_VERSION), protected("http://auth:1"));
    let open = declared(&mut spec, "web").routes.split_off(1);
    declared(&mut spec, "auth").routes = open;
    propose(cluster, spec.clone()).unwrap();
    declared(&mut spec, "auth").task.as_mut().unwrap().networks.clear();
    container(&mut spec, "auth").network_mode = "service:a_web".to_owned();
    let error = propose(cluster, spec).unwrap_err().to_string();
    assert!(error.contains("move these routes to one service"), "{error}");
}

#[test]
fn rollback_cannot_make_a_protected_route_public() {
    let (cluster, mut open) = (&mut cluster_at(PROTOCOL_VERSION), protected(""));
    declared(&mut open, "web").routes[0].forward_auth = None;
    for spec in [open, protected("http://auth:1"), protected("http://auth:2")] {
        publish(cluster, spec);
    }
    for (revision, url) in [(1, "http://a_auth:2/"), (2, "http://a_auth:1/")] {
        let result = cluster.commit(|store, context, changes| {
            let (web, keep) = (store.service_by_name("a_web").unwrap(), v1::SecretChoice::Keep);
            crate::deploy::roll_back_service(store, web, revision, keep.into(), context, changes)
        });
        assert_eq!(result, Ok(revision));
        assert_eq!(resolved_url(cluster), url);
    }
}

#[test]
fn sign_in_page_behind_its_own_check_causes_a_warning() {
    for (page, warns) in [("/oauth2/start", true), ("/open?to=", false), ("https://id.lan/", false)]
    {
        let mut spec = protected("http://auth");
        declared(&mut spec, "web").routes[0].forward_auth.as_mut().unwrap().sign_in = page.into();
        let warning =
            crate::ingress::forward_auth::sign_in_warning(&Cluster::default().store, &spec);
        assert_eq!(warning.is_some(), warns, "{page}");
    }
}
