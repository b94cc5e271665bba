//! Tests with a chain of `restart: true` dependencies: edge depends on web, which depends on db.

use shoal_proto::v1::{Dependency, StackSpec};

use crate::deploy::{deploy_stack, roll_back_service, update_service};
use crate::store::Service;
use crate::testing::{Cluster, declared, stack_spec};

fn spec() -> StackSpec {
    let mut spec = stack_spec("app", &["db", "web", "edge"]);
    for (name, other) in [("web", "app_db"), ("edge", "app_web")] {
        let service = other.to_owned();
        declared(&mut spec, name).depends_on =
            vec![Dependency { service, required: true, restart: true, ..Dependency::default() }];
    }
    spec
}

fn deploy(cluster: &mut Cluster, spec: &StackSpec) {
    let deployed = cluster.commit(|store, context, changes| {
        deploy_stack(store, spec.clone(), true, context, changes)
    });
    deployed.expect("the spec is valid");
}

fn service<'a>(cluster: &'a Cluster, name: &str) -> &'a Service {
    cluster.store.service_by_name(name).expect("the service exists")
}

/// Returns the spec versions of db, web and edge.
fn versions(cluster: &Cluster) -> [u64; 3] {
    ["app_db", "app_web", "app_edge"].map(|name| service(cluster, name).spec_version)
}

fn set_image(spec: &mut StackSpec, name: &str) {
    let task = declared(spec, name).task.get_or_insert_default();
    task.container.get_or_insert_default().image += "1";
}

#[test]
fn deploy_restarts_transitive_dependents() {
    let mut cluster = Cluster::default();
    let mut spec = spec();
    deploy(&mut cluster, &spec);
    deploy(&mut cluster, &spec);
    assert_eq!(versions(&cluster), [1, 1, 1], "nothing changed");
    set_image(&mut spec, "db");
    deploy(&mut cluster, &spec);
    assert_eq!(versions(&cluster), [2, 2, 2]);
    deploy(&mut cluster, &spec);
    assert_eq!(versions(&cluster), [2, 2, 2], "redeploying does not restart again");
    set_image(&mut spec, "web");
    deploy(&mut cluster, &spec);
    assert_eq!(versions(&cluster), [2, 3, 3], "dependencies are not restarted");
    declared(&mut spec, "edge").depends_on[0].restart = false;
    set_image(&mut spec, "web");
    deploy(&mut cluster, &spec);
    assert_eq!(versions(&cluster)[1..], [4, 3], "edge has restart: false");
}

#[test]
fn update_and_rollback_restart_dependents() {
    let mut cluster = Cluster::default();
    deploy(&mut cluster, &spec());
    let db = service(&cluster, "app_db").clone();
    let mut forced = (*db.spec).clone();
    forced.task.get_or_insert_default().force_update += 1;
    let updated = cluster
        .commit(|store, context, changes| update_service(store, &db, 0, forced, context, changes));
    updated.expect("the update is valid");
    assert_eq!(versions(&cluster), [2, 2, 2]);
    let db = service(&cluster, "app_db").clone();
    let back = cluster.commit(|store, context, changes| {
        roll_back_service(store, &db, 0, Default::default(), context, changes)
    });
    back.expect("an earlier revision exists");
    assert_eq!(versions(&cluster), [1, 3, 3]);
}
