//! Tests of imposed placement constraints, and of viewers who are limited to stacks.

use std::num::NonZeroU64;

use shoal_proto::v1::{FormerNode, NodeRole};
use shoal_proto::{PROTOCOL_VERSION, TokenId};

use super::ownership::cluster_at;
use super::*;
use crate::rules::placement::PlacementRules;
use crate::stack::history::{self, RollbackOptions};
use crate::store::{Node, Token};

const WORKERS: &str = "constraint=node.role==worker";

fn with_role(number: u128, role: NodeRole) -> Node {
    let mut node = node(number);
    node.spec.set_role(role);
    node.raft_id = NonZeroU64::new(u64::from(role == NodeRole::Manager));
    node
}

fn mixed_cluster() -> Cluster {
    let mut cluster = cluster_at(PROTOCOL_VERSION);
    cluster.put(with_role(1, NodeRole::Manager));
    cluster.put(with_role(2, NodeRole::Worker));
    cluster
}

fn deploy_with(cluster: &mut Cluster, spec: StackSpec, grants: &[&str]) {
    let verdict = cluster.commit(|store, context, changes| {
        deploy_stack(store, spec, false, context, changes).unwrap();
        authorize(store, grants, changes)
    });
    assert_eq!(verdict, "ok");
}

fn imposed(cluster: &Cluster) -> Vec<String> {
    cluster.store.service_by_name("a_web").unwrap().imposed_constraints.clone()
}

fn token(access: Access) -> Token {
    let id = TokenId::from_bits(1).to_string();
    let token = v1::ApiToken { id, name: "ci".into(), access: Some(access), ..Default::default() };
    let stored =
        v1::StoredToken { token: Some(token), explicit_grants: true, ..Default::default() };
    stored.try_into().unwrap()
}

#[test]
fn only_an_actual_worker_meets_an_imposed_role() {
    let rules = PlacementRules::from_imposed(&["node.role==worker".to_owned()]);
    let mut stand_in = with_role(1, NodeRole::Manager);
    stand_in.spec.stands_in_for = vec![FormerNode::default()];
    let being_demoted = Node { raft_id: NonZeroU64::new(1), ..with_role(1, NodeRole::Worker) };
    let being_promoted = Node { raft_id: None, ..with_role(1, NodeRole::Manager) };

    for node in [stand_in, being_demoted, being_promoted] {
        assert!(rules.violation(&node).is_some(), "{node:?}");
    }
    assert_eq!(rules.violation(&with_role(1, NodeRole::Worker)), None);
}

#[test]
fn constraint_outlasts_other_deploys_until_an_admin_lifts_it() {
    let mut cluster = mixed_cluster();
    cluster.put(token(deployer(&[WORKERS])));
    let mut spec = stack_spec("a", &["web"]);
    deploy_with(&mut cluster, spec.clone(), &[WORKERS]);
    container(&mut spec, "web").env = vec!["BY=another".to_owned()];
    deploy_with(&mut cluster, spec.clone(), &[]);
    container(&mut spec, "web").env = vec!["BY=admin".to_owned()];
    deploy_as_admin(&mut cluster, spec);
    assert_eq!(imposed(&cluster), ["node.role==worker"]);

    cluster.commit(|store, context, changes| {
        let old = Token::clone(store.token_by_name("ci").unwrap());
        changes.update(context, Token { access: deployer(&[]), ..old });
        placement::follow_grants(store, context, changes).unwrap();
    });
    assert!(imposed(&cluster).is_empty());
}

#[test]
fn service_that_an_admins_rollback_creates_has_the_constraints_of_its_stack() {
    let mut cluster = mixed_cluster();
    deploy_with(&mut cluster, stack_spec("a", &["db"]), &[WORKERS]);
    let mut revision = history::as_running(&cluster.store, "a").unwrap();
    revision.snapshot = stack_spec("a", &["db", "web"]);

    cluster.commit(|store, context, changes| {
        history::roll_back(store, &revision, RollbackOptions::default(), context, changes).unwrap();
    });
    assert_eq!(imposed(&cluster), ["node.role==worker"]);
}

#[test]
fn deployer_cannot_ask_for_a_manager_or_enter_an_unconstrained_service() {
    let mut cluster = mixed_cluster();
    let mut spec = stack_spec("a", &["web"]);
    let task = declared(&mut spec, "web").task.get_or_insert_default();
    task.placement.get_or_insert_default().constraints = vec!["node.role==manager".to_owned()];
    assert_eq!(try_deploy(&mut cluster, &spec, &[WORKERS]), "denied");

    deploy_as_admin(&mut cluster, spec);
    let service = cluster.store.service_by_name("a_web").unwrap();
    let enter = |grants: &[&str]| {
        verdict(
            Policy::new(&cluster.store, &deployer(grants)).check_task(service, service.spec.task()),
        )
    };
    assert_eq!([enter(&[]), enter(&[WORKERS])], ["ok", "denied"]);
}

#[test]
fn deployer_feeds_no_image_or_secret_to_a_service_that_an_admin_has_added() {
    for (privileged, expected) in [(false, "ok"), (true, "host")] {
        let mut cluster = mixed_cluster();
        let mut spec = with_secret(stack_spec("a", &["web"]));
        let web = container(&mut spec, "web");
        web.image = "a-web:1".to_owned();
        web.privileged = privileged;
        web.payloads.push(v1::PayloadReference {
            payload_id: "key".into(),
            target: "key".into(),
            ..Default::default()
        });
        deploy_as_admin(&mut cluster, spec.clone());

        let push = Policy::new(&cluster.store, &deployer(&[WORKERS])).check_tag("a-web:1");
        assert_eq!(verdict(push), "image=a-web");

        spec.payloads[0].data = b"y".into();
        assert_eq!(try_deploy(&mut cluster, &spec, &[WORKERS]), expected);
        if !privileged {
            deploy_with(&mut cluster, spec, &[WORKERS]);
            assert_eq!(imposed(&cluster), ["node.role==worker"]);
        }
    }
}

fn viewer() -> Access {
    Access { role: UserRole::Viewer.into(), ..deployer(&[]) }
}

fn two_stacks() -> Cluster {
    let mut cluster = mixed_cluster();
    deploy_as_admin(&mut cluster, with_secret(stack_spec("a", &["web"])));
    deploy_as_admin(&mut cluster, with_secret(stack_spec("a_b", &["web"])));
    cluster
}

#[test]
fn limited_viewer_can_name_only_its_own_objects() {
    let (cluster, access) = (two_stacks(), viewer());
    let scope = StackScope::new(&cluster.store, Some(&access));
    for (method, name, is_allowed) in [
        ("GetStack", "a", true),
        ("GetStack", "a_b", false),
        ("Logs", "a", true),
        ("Logs", "a_b", false),
        ("Logs", "", false),
        ("GetService", "a_web", true),
        ("GetService", "a_b_web", false),
        ("GetSecret", "a_key", true),
        ("GetSecret", "a_b_key", false),
        ("ListTasks", "a_b", false),
        ("GetUsageHistory", "", false),
        ("ListImages", "", false),
        ("MethodOfALaterRelease", "", false),
    ] {
        let mut message = target::Target { name: name.to_owned() }.encode_to_vec();
        let result = scope.authorize_request(method, &mut message);
        assert_eq!(result.is_ok(), is_allowed, "{method} {name}: {result:?}");
    }
}

#[test]
fn limited_viewer_receives_only_the_events_of_its_stacks() {
    let (cluster, access) = (two_stacks(), viewer());
    let scope = StackScope::new(&cluster.store, Some(&access));
    for (kind, name, is_visible) in [
        ("stack", "a", true),
        ("stack", "a_b", false),
        ("service", "a_web", true),
        ("service", "a_b_web", false),
        ("service", "a_removed", true),
        ("service", "a_b_removed", false),
        ("api", "a_web", false),
        ("token", "a", false),
        ("node", "a_1", false),
    ] {
        let event = v1::HistoryEntry { kind: kind.into(), name: name.into(), ..Default::default() };
        let sent = scope.filter_response("WatchHistory", &event.encode_to_vec()).unwrap();
        assert_eq!(sent.is_some(), is_visible, "{kind} {name}");
    }
}
