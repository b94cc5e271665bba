//! Filters, silences and the archive.

use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{
    self, AlertSeverity, ArchiveFilter, NotifierKind, NotifierOptions, SilenceScope,
};
use shoal_proto::{PROTOCOL_VERSION, ServiceId};

use super::*;
use crate::alert::notifier::NotifierError;
use crate::store::{JobRun, Meta, RevisionId};
use crate::testing::stack;

fn upgraded() -> Fixture {
    let mut fixture = Fixture::new();
    let state = v1::ClusterState { protocol: PROTOCOL_VERSION, ..Default::default() };
    fixture.cluster.put(crate::store::Cluster { meta: Meta::default(), state });
    fixture
}

fn add(
    fixture: &mut Fixture,
    name: &str,
    kind: NotifierKind,
    edit: fn(&mut NotifierOptions),
) -> Result<Notifier, NotifierError> {
    let mut request = CreateNotifierRequest { kind: kind.into(), ..request(name) };
    edit(request.options.get_or_insert_default());
    fixture
        .cluster
        .commit(|store, context, changes| notifier::create(store, &request, context, changes))
}

fn mute(fixture: &mut Fixture, seconds: u64, subject: &str) -> Result<v1::Silence, NotifierError> {
    let scope = SilenceScope { subject: subject.to_owned(), ..Default::default() };
    mute_scope(fixture, seconds, scope)
}

fn mute_scope(
    fixture: &mut Fixture,
    seconds: u64,
    scope: SilenceScope,
) -> Result<v1::Silence, NotifierError> {
    let request = v1::CreateSilenceRequest {
        scope: Some(scope),
        duration: Some(proto_duration(Duration::from_secs(seconds))),
        comment: String::new(),
    };
    fixture.cluster.commit(|store, context, changes| {
        let mut cluster = (**store.cluster().unwrap()).clone();
        let created = silence::create(store, &mut cluster.state, &request, "root", context);
        changes.update(context, cluster);
        created
    })
}

fn change_leader(fixture: &mut Fixture) {
    fixture.cluster.store = Store::restore(fixture.cluster.store.snapshot()).unwrap();
    fixture.evaluator = Evaluator::default();
}

fn prune(fixture: &mut Fixture) {
    fixture.cluster.commit(|store, context, changes| archive::prune(store, context.now, changes));
}

#[test]
fn notifiers_get_only_their_stacks_and_severities() {
    let (mut fixture, kind) = (upgraded(), NotifierKind::Webhook);
    add(&mut fixture, "pager", kind, |options| options.set_min_severity(AlertSeverity::Critical))
        .unwrap();
    add(&mut fixture, "team", kind, |options| options.stacks.push("shop".to_owned())).unwrap();
    add(&mut fixture, "other", kind, |options| options.stacks.push("blog".to_owned())).unwrap();
    add(&mut fixture, "monitor", NotifierKind::Heartbeat, |_| ()).unwrap();
    change_leader(&mut fixture);
    let (shop, mut web) = (stack(1, "shop"), service(1, "shop_web", 0));
    web.stack = Some(shop.id);
    web.update.set_state(UpdateState::Paused);
    fixture.cluster.put(shop);
    fixture.cluster.put(web);
    fixture.set_node(1, NodeState::Down);
    fixture.after(1);
    let queued = ["ops", "pager", "team", "other", "monitor"].map(|name| {
        let pending = fixture.cluster.store.notifier_by_name(name).unwrap().outbox.pending.iter();
        Vec::from_iter(
            pending.map(|notification| notification.alert.as_ref().unwrap().condition().name()),
        )
        .join(" ")
    });
    assert_eq!(queued, ["node_down deploy_failed", "node_down", "deploy_failed", "", ""]);
}

#[test]
fn notifier_can_have_one_stack_and_the_nodes_without_other_stacks() {
    let mut fixture = upgraded();
    add(&mut fixture, "pager", NotifierKind::Webhook, |options| {
        options.stacks.push("shop".to_owned());
        options.include_cluster = true;
    })
    .unwrap();
    change_leader(&mut fixture);

    for (number, name) in [(1, "shop"), (2, "staging")] {
        let (stack, mut web) = (stack(number, name), service(number, &format!("{name}_web"), 0));
        web.stack = Some(stack.id);
        web.update.set_state(UpdateState::Paused);
        fixture.cluster.put(stack);
        fixture.cluster.put(web);
    }
    fixture.set_node(1, NodeState::Down);
    assert_eq!(fixture.after(1).len(), 3);

    let pending = &fixture.cluster.store.notifier_by_name("pager").unwrap().outbox.pending;
    let subjects = pending.iter().filter_map(|queued| queued.alert.as_ref()?.subject.as_ref());
    let names = Vec::from_iter(subjects.map(|subject| subject.name.as_str()));
    assert_eq!(names, ["node-1", "shop_web"]);
}

#[test]
fn settings_that_would_be_ignored_are_refused() {
    let (hook, heartbeat) = (NotifierKind::Webhook, NotifierKind::Heartbeat);
    let fixture = &mut upgraded();
    add(fixture, "new", heartbeat, |options| options.deploys = true).unwrap_err();
    add(fixture, "new", heartbeat, |options| options.heartbeat_interval = Some(Default::default()))
        .unwrap_err();
    add(fixture, "new", hook, |options| options.email_to.push("a@b.test".to_owned())).unwrap_err();
    add(fixture, "new", hook, |options| options.min_severity = 9).unwrap_err();
    for (seconds, subject) in [(0, ""), (u64::MAX, ""), (60, "typo")] {
        mute(fixture, seconds, subject).unwrap_err();
    }
    let mistyped = SilenceScope { stack: "typo".to_owned(), ..Default::default() };
    mute_scope(fixture, 60, mistyped).unwrap_err();
}

#[test]
fn silence_postpones_lasting_alerts_and_drops_passing_ones() {
    let mut fixture = upgraded();
    fixture.set_node(1, NodeState::Down);
    fixture.after(1);
    mute(&mut fixture, 60, "").unwrap();
    (2..=3).for_each(|number| fixture.set_node(number, NodeState::Down));
    assert_eq!(fixture.after(1).len(), 3);
    change_leader(&mut fixture);
    (1..=2).for_each(|number| fixture.set_node(number, NodeState::Ready));
    fixture.after(58);
    assert_eq!(fixture.deliver(), [false, true], "only the first node is reported");
    assert!(fixture.evaluator.depends_on_time());
    fixture.after(1);
    fixture.after(1);
    assert_eq!(fixture.deliver(), [false], "the third node is still down");

    mute(&mut fixture, 60, &node(1).spec.name).unwrap();
    (1..=2).for_each(|number| fixture.set_node(number, NodeState::Down));
    fixture.after(1);
    assert_eq!(fixture.deliver(), [false], "the second node is not silenced");
}

#[test]
fn resolved_alert_is_kept_for_thirty_days() {
    let mut fixture = upgraded();
    for state in [NodeState::Down, NodeState::Ready] {
        fixture.set_node(1, state);
        fixture.after(1);
    }
    change_leader(&mut fixture);
    for (seconds, count) in [(30 * 86_400 - 1, 1), (1, 0)] {
        fixture.after(seconds);
        prune(&mut fixture);
        let listed = archive::alerts(&fixture.cluster.store, &ArchiveFilter::default(), &|_| true);
        assert_eq!(listed.alerts.len(), count);
    }
}

#[test]
fn noisy_job_evicts_only_its_own_successes() {
    let mut fixture = upgraded();
    fixture.cluster.commit(|_, context, changes| {
        for number in 0..archive::MAX_RUNS as u64 + 100 {
            let run = v1::JobRun {
                service_name: if number < 7 { "nightly" } else { "noisy" }.to_owned(),
                error: if number == 7 { "exit code 1" } else { "" }.to_owned(),
                ended_at: Some(timestamp(context.now + Duration::from_secs(number))),
                ..Default::default()
            };
            let id = RevisionId { service: ServiceId::from_bits(1), number };
            changes.create(context, JobRun { id, meta: Meta::default(), run });
        }
    });
    prune(&mut fixture);
    let kept = Vec::from_iter(fixture.cluster.store.job_runs().map(|run| run.id.number));
    assert_eq!(kept.len(), archive::MAX_RUNS);
    assert_eq!(kept[..9], [0, 1, 2, 3, 4, 5, 6, 7, 108]);
}

#[test]
fn deploy_messages_are_opt_in_and_never_displace_an_alert() {
    use v1::StackRolloutState::{RolledBack, Succeeded};

    let mut fixture = upgraded();
    add(&mut fixture, "team", NotifierKind::Webhook, |options| options.deploys = true).unwrap();
    fixture.set_node(1, NodeState::Down);
    fixture.after(1);
    // The successful deploys change nothing.
    for state in [RolledBack, Succeeded].repeat(110) {
        let reasons = vec!["OUTPUT".to_owned()];
        let rollout =
            v1::StackRollout { state: state.into(), revision: 2, reasons, ..Default::default() };
        fixture.cluster.commit(|store, context, changes| {
            deploy_notice::publish(store, "shop", &rollout, context, changes);
        });
    }
    let pending =
        |name: &str| fixture.cluster.store.notifier_by_name(name).unwrap().outbox.pending.clone();
    assert_eq!(pending("ops"), pending("team")[..1]);
    let last = pending("team").pop().unwrap().deploy.unwrap();
    assert_eq!(last.summary, "stack shop: deploy of revision 2 failed and was rolled back");
    assert_eq!(last.detail, "");
}
