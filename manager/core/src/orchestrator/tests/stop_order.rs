//! The order of an update in a chain of `restart: true` dependencies: edge, web and db.

use shoal_proto::v1::{Dependency, StackSpec, TaskState};

use super::{place, reconcile};
use crate::deploy::deploy_stack;
use crate::rules::revision::set_replicas;
use crate::testing::{Cluster, declared, stack_spec};

const NAMES: [&str; 3] = ["edge", "web", "db"];

fn deploy(cluster: &mut Cluster, spec: &StackSpec) {
    let deployed = cluster.commit(|store, context, changes| {
        deploy_stack(store, spec.clone(), true, context, changes)
    });
    deployed.expect("the spec is valid");
}

/// Lets every task reach its desired state, except the new tasks of the service `broken`. Returns the
/// services that have a running task after each change.
fn converge(cluster: &mut Cluster, broken: &str) -> Vec<String> {
    let mut history = Vec::new();
    for _ in 0..20 {
        reconcile(cluster);
        place(cluster);
        let tasks: Vec<_> = cluster.store.tasks().cloned().collect();
        for task in tasks.iter().filter(|task| task.state() < task.desired) {
            let is_broken = *task.service_name == *broken && task.spec_version > 1;
            if !task.state().is_terminal() {
                cluster.report(task.id, if is_broken { TaskState::Rejected } else { task.desired });
            }
        }

        let runs = |name: &&str| {
            let service = cluster.store.service_by_name(&format!("app_{name}")).unwrap();
            cluster.store.service_tasks(service.id).any(|task| task.state() == TaskState::Running)
        };
        history.push(NAMES.into_iter().filter(runs).collect::<Vec<_>>().join("+"));
    }
    history.dedup();
    history
}

#[test]
fn dependents_stop_before_the_dependency_and_start_after_it() {
    let ordered = "edge+web+db, web+db, db, , db, web+db, edge+web+db";
    for (web_replicas, restart, broken, expected) in [
        (1, true, "", ordered),
        (3, true, "", ordered),
        (1, false, "", "edge+web+db, edge+web, edge+web+db"),
        (1, true, "app_db", "edge+web+db"),
        (1, true, "app_web", "edge+web+db, edge+web, edge+web+db"),
    ] {
        let mut spec = stack_spec("app", &NAMES);
        for (name, other) in [("web", "app_db"), ("edge", "app_web")] {
            let service = other.to_owned();
            declared(&mut spec, name).depends_on =
                vec![Dependency { service, required: true, restart, ..Dependency::default() }];
        }
        set_replicas(declared(&mut spec, "web"), web_replicas);
        let cluster = &mut Cluster::default();
        deploy(cluster, &spec);
        converge(cluster, "");

        let db = declared(&mut spec, "db").task.get_or_insert_default();
        db.container.get_or_insert_default().image += "1";
        deploy(cluster, &spec);
        let case = format!("{web_replicas} replicas, restart: {restart}, broken: {broken:?}");
        assert_eq!(converge(cluster, broken).join(", "), expected, "{case}");
    }
}
