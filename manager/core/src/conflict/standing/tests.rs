//! Puts a stack into each standing state, and asks about every action.

use std::sync::Arc;

use shoal_proto::GitSourceId;
use shoal_proto::v1::{self, ClusterRecovery, ClusterState, RunState, StackCutover};

use super::Action::{Backup, Deploy, ImageUpdate, Sync, VolumeBackup};
use super::*;
use crate::rules::node_shutdown;
use crate::store::{self, GitSource, Meta};
use crate::testing::{Cluster, node, service, spec_of, stack};

/// The stack `app`, in which `app_web` depends on `app_db`, and a volume on node 1.
fn site() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.put(node(1));
    cluster.put(stack(1, "app"));
    cluster.put(member(1, "app_db"));
    cluster.put(web());

    let mut volume = cluster.with(|_, context| Volume::new("app_data", context));
    volume.node = Some(node(1).id);
    cluster.put(volume);
    cluster
}

fn member(number: u128, name: &str) -> Service {
    Service { stack: Some(stack(1, "app").id), ..service(number, name, 1) }
}

fn web() -> Service {
    let mut web = member(2, "app_web");
    spec_of(&mut web).depends_on.push(Default::default());
    let dependency = &mut spec_of(&mut web).depends_on[0];
    dependency.service = "app_db".to_owned();
    dependency.required = true;
    web
}

fn stop(cluster: &mut Cluster, mut service: Service) {
    service.run.set_state(RunState::Stopped);
    cluster.put(service);
}

fn pause(cluster: &mut Cluster) {
    let recovery = Some(ClusterRecovery::default());
    let state = ClusterState { recovery, ..ClusterState::default() };
    cluster.put(store::Cluster { meta: Meta::default(), state });
}

fn show_maintenance_page(cluster: &mut Cluster) {
    let page = v1::Maintenance { page: Some(Default::default()), ..Default::default() };
    cluster.put(Stack { maintenance: vec![page], ..stack(1, "app") });
}

fn close(cluster: &mut Cluster) {
    let cutover = Some(StackCutover { node_id: node(1).id.to_string() });
    cluster.put(Stack { cutover, ..stack(1, "app") });
}

fn add_source(cluster: &mut Cluster, suspension: &str) {
    let (stack, suspension) = ("app".to_owned(), suspension.to_owned());
    cluster.put(GitSource {
        id: GitSourceId::from_bits(1),
        meta: Meta::default(),
        spec: Default::default(),
        status: v1::GitSource { stack, suspension, ..Default::default() },
        secrets: Default::default(),
        owner: None,
        choices: Default::default(),
        plan: None,
        log: String::new(),
        inputs: Default::default(),
        environment: Default::default(),
    });
}

fn stop_database(cluster: &mut Cluster) {
    stop(cluster, member(1, "app_db"));
}

fn stop_stack(cluster: &mut Cluster) {
    stop_database(cluster);
    stop(cluster, web());
}

fn shut_down_host(cluster: &mut Cluster) {
    cluster.put(node_shutdown::presumed(&node(1)));
}

/// Returns the scope of an operation on the database and its volume.
fn scope(store: &Store) -> Scope {
    let mut scope = Scope::of_volumes(store, store.volumes().map(Arc::as_ref));
    scope.add_service(store, store.service_by_name("app_db").unwrap());
    scope
}

#[test]
fn each_state_restricts_only_its_actions() {
    use Restriction::{Hold, Refuse};
    type Setup = fn(&mut Cluster);
    type Restricted = &'static [(Action, Restriction, &'static str)];

    const PAUSED: &str = "the restored cluster has not been resumed";
    const MIGRATED: &str = "the stack is being migrated";
    const NOT_RUNNING: &str = "service app_db is not running";
    let cases: [(Setup, Restricted); 9] = [
        (|_| {}, &[]),
        (
            pause,
            &[
                (Sync, Refuse, PAUSED),
                (ImageUpdate, Hold, PAUSED),
                (Backup, Refuse, PAUSED),
                (VolumeBackup, Refuse, PAUSED),
            ],
        ),
        (show_maintenance_page, &[(ImageUpdate, Hold, "the stack is in maintenance")]),
        (
            close,
            &[(Deploy, Refuse, MIGRATED), (Sync, Hold, MIGRATED), (ImageUpdate, Refuse, MIGRATED)],
        ),
        (|cluster| add_source(cluster, ""), &[(Deploy, Refuse, "the stack is deployed from Git")]),
        (|cluster| add_source(cluster, "rolled back"), &[(Sync, Refuse, "rolled back")]),
        (
            stop_stack,
            &[
                (Sync, Hold, r#"the stack is stopped ("ctl stack start app" starts it)"#),
                (ImageUpdate, Refuse, NOT_RUNNING),
            ],
        ),
        (
            stop_database,
            &[
                (Sync, Hold, "a service that others depend on is stopped"),
                (ImageUpdate, Refuse, NOT_RUNNING),
            ],
        ),
        (shut_down_host, &[(Backup, Hold, "the volume's host is shutting down")]),
    ];

    for (set_up, expected) in cases {
        let mut cluster = site();
        set_up(&mut cluster);
        let (store, scope) = (&cluster.store, scope(&cluster.store));

        let mut found = Vec::new();
        for action in Action::ALL {
            let Some(obstacle) = hold(store, action, &scope) else { continue };
            let is_refused = check_standing(store, action, &scope, None).is_err();
            found.push((action, if is_refused { Refuse } else { Hold }, obstacle.reason));
        }
        let found = found.iter().map(|(action, kind, reason)| (*action, *kind, reason.as_str()));
        assert_eq!(Vec::from_iter(found), expected);
    }
}

#[test]
fn exemption_covers_only_its_own_state() {
    let mut cluster = site();
    close(&mut cluster);
    let refusal = |cluster: &Cluster, stack: &str| {
        let exempt = Some(Standing::Cutover);
        let checked = check_standing(&cluster.store, Deploy, &Scope::of_stack(stack), exempt);
        checked.err().map(|obstacle| obstacle.state)
    };
    assert_eq!(refusal(&cluster, "app"), None);

    add_source(&mut cluster, "");
    assert_eq!(refusal(&cluster, "app"), Some(Standing::GitSource));
    assert_eq!(refusal(&cluster, "other"), None);
}

#[test]
fn no_state_keeps_an_operator_from_repairing_a_stack() {
    let repairs = [Action::Rollback, Action::Restore, Action::Start, Action::Stop, Action::Remove];
    for (index, state) in Standing::ALL.into_iter().enumerate() {
        assert_eq!(state as usize, index);
        for action in repairs {
            assert_eq!(restriction(action, state), None, "{action:?} in {state:?}");
        }
    }
}
