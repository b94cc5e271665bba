//! The effects of a verdict on the web service's answers: the rollback, its consent and the reports.

use shoal_proto::v1::{
    AnswerTotals, ConsequenceKind, RemedyKind, TrafficOutcome, TrafficVerdict, UpdateState,
};

use super::*;
use crate::alert::Evaluator;
use crate::consequence::{self, Request};
use crate::orchestrator::rollout::verdicts;
use crate::rules::origin::Origin;

const COUNTS: &str = "(failed requests: new version 40 of 40, old version 0 of 600)";

impl Site {
    /// Reopens the finished rollout with a verdict, as if it had come in the monitor period. The old
    /// version has served `old_beside_new` requests since the migration.
    pub(super) fn judge(
        &mut self,
        outcome: TrafficOutcome,
        old_beside_new: u64,
    ) -> StackRolloutState {
        self.edit_service("app_web", |web| {
            let verdict = TrafficVerdict {
                outcome: outcome.into(),
                spec_version: web.spec_version,
                new: Some(AnswerTotals { requests: 40, failed: 40 }),
                old: Some(AnswerTotals { requests: 600, failed: 0 }),
                old_beside_new: Some(AnswerTotals { requests: old_beside_new, failed: 0 }),
            };
            web.update.traffic = Some(verdict);
            if verdict.is_failure() {
                web.update.set_state(UpdateState::Updating);
                web.update.ended_at = None;
            }
        });

        let mut stack = self.stack().clone();
        stack.rollout.as_mut().unwrap().set_state(InProgress);
        self.cluster.put(stack);
        self.settle()
    }

    fn report(&self) -> String {
        let rollout = self.rollout();
        [&rollout.reasons[..], &rollout.rollback_reasons[..]].concat().join("\n")
    }
}

/// Returns a site that has deployed version 2, including its migration.
fn released(action: UpdateFailureAction, rollback_on_failure: bool) -> Site {
    let mut site = Site::running(&[app(1)]);
    site.options.rollback_on_failure = rollback_on_failure;
    let mut spec = app(2);
    declared(&mut spec, "web").update.get_or_insert_default().set_failure_action(action);
    assert_eq!(site.deploy(&spec), Succeeded);
    site
}

#[test]
fn failed_release_is_rolled_back_only_onto_a_schema_that_the_old_code_has_served() {
    use UpdateFailureAction::{Pause, Rollback};
    for (action, rollback_on_failure, served, state, serving, advice) in [
        (Pause, false, 50, Failed, "web:2", "run \"ctl stack rollback app\" to roll back"),
        (Rollback, false, 50, Failed, "web:1", "service app_web was rolled back"),
        (Pause, true, 50, RolledBack, "web:1", "service app_web failed to update"),
        (Rollback, false, 0, Failed, "web:2", "ctl service rollback app_web --accept newer-schema"),
        (Pause, true, 0, RollbackFailed, "web:2", "ctl stack rollback app --accept newer-schema"),
    ] {
        let mut site = released(action, rollback_on_failure);
        let case = format!("{action:?}, {rollback_on_failure}, {served}");

        assert_eq!(site.judge(TrafficOutcome::NeverWorked, served), state, "{case}");
        assert_eq!(site.serving(), [serving; 2], "{case}");
        let report = site.report();
        assert!(report.contains(advice) && report.contains(COUNTS), "{case}: {report}");
        assert_eq!(site.rollout().verdicts[0].service, "app_web", "{case}");

        let mut remedies = site.rollout().remedies.iter();
        let offers_rollback = remedies.any(|remedy| remedy.kind() == RemedyKind::RollBackStack);
        assert!(offers_rollback || serving == "web:1", "{case}");
    }
}

#[test]
fn repeated_deploy_of_a_failed_release_names_the_rollback_of_the_stack() {
    let mut site = released(UpdateFailureAction::Pause, false);
    assert_eq!(site.judge(TrafficOutcome::NeverWorked, 50), Failed);

    let mut spec = app(2);
    let update = declared(&mut spec, "web").update.get_or_insert_default();
    update.set_failure_action(UpdateFailureAction::Pause);
    site.submit(&spec).unwrap();

    assert_eq!(site.rollout().previous_revision, 0, "the deploy changes nothing");
    let rollback = verdicts::rollback(&site.cluster.store, &site.web());
    assert_eq!(rollback, RemedyKind::RollBackStack.of("app"));
    assert_eq!(site.previous().id.number, 1);
}

#[test]
fn release_without_a_new_migration_is_rolled_back_without_consent() {
    let mut site = Site::running(&[app(1)]);
    site.options.rollback_on_failure = true;
    let mut spec = app(1);
    container(declared(&mut spec, "web")).image = "web:2".to_owned();
    assert_eq!(site.deploy(&spec), Succeeded);

    assert_eq!(site.judge(TrafficOutcome::NeverWorked, 0), RolledBack);
    assert_eq!(site.serving(), ["web:1"; 2]);
}

#[test]
fn requested_rollback_needs_the_same_consent() {
    for (served, expected) in [(0, vec![ConsequenceKind::NewerSchema]), (50, Vec::new())] {
        let mut site = released(UpdateFailureAction::Pause, false);
        assert_eq!(site.judge(TrafficOutcome::WorseThanOld, served), Failed);

        let target = site.previous();
        let (verdict, _) = site.cluster.propose(|store, context, changes| {
            let options = RollbackOptions::default();
            history::roll_back(store, &target, options, context, changes).unwrap();
            consequence::review(store, changes, Request::new(Origin::Rollback)).unwrap()
        });
        let asked: Vec<_> = verdict.unaccepted.iter().map(|found| found.kind()).collect();
        assert_eq!(asked, expected);
    }
}

#[test]
fn next_deploy_does_not_fall_back_on_a_release_whose_rollback_lacked_consent() {
    let mut site = released(UpdateFailureAction::Pause, true);
    assert_eq!(site.judge(TrafficOutcome::NeverWorked, 0), RollbackFailed);

    site.submit(&app(3)).unwrap();
    assert_eq!(site.rollout().previous_revision, 1);
}

#[test]
fn alert_of_a_paused_release_has_the_counts_and_the_rollback() {
    let mut site = released(UpdateFailureAction::Pause, false);
    site.judge(TrafficOutcome::WorseThanOld, 50);

    site.cluster.commit(|store, context, changes| {
        Evaluator::default().run(store, &Default::default(), context, changes)
    });
    let alert = site.cluster.store.alerts().next().unwrap();
    assert!(alert.summary.ends_with(COUNTS), "{}", alert.summary);
    assert_eq!(alert.remedies[0], RemedyKind::RollBackStack.of("app"));
}

#[test]
fn release_without_a_verdict_succeeds_with_a_warning_that_is_not_repeated() {
    let warnings = |site: &Site| {
        let (store, now) = (&site.cluster.store, site.cluster.now);
        let status = status(store, site.stack().id, site.rollout().number, now).unwrap();
        status.services.into_iter().flat_map(|service| service.warnings).collect::<String>()
    };
    let mut site = Site::running(&[app(1), app(2)]);

    assert_eq!(site.judge(TrafficOutcome::NoVerdict, 50), Succeeded);
    assert!(warnings(&site).ends_with(COUNTS), "{}", warnings(&site));
    assert_eq!(site.rollout().verdicts.len(), 1);
    let notes = verdicts::status_notes(&site.cluster.store, site.cluster.now);
    assert!(notes[0].contains(COUNTS), "{notes:?}");

    assert_eq!(site.deploy(&app(2)), Succeeded);
    assert_eq!(warnings(&site), "");
    assert!(site.rollout().verdicts.is_empty());
}

#[test]
fn failing_route_names_a_release_for_thirty_minutes() {
    let advice = |site: &Site, minutes: u64| {
        let now = site.cluster.now + Duration::from_secs(60 * minutes);
        verdicts::recent_release(&site.cluster.store, &site.web(), now).map(|advice| advice.text)
    };
    let mut site = Site::running(&[app(1)]);
    assert_eq!(advice(&site, 0), None, "there is nothing to return to");

    site.deploy(&app(2));
    let expected =
        "Revision 2 of stack app is new. If it is the cause, run `ctl stack rollback app`.";
    assert_eq!(advice(&site, 29).as_deref(), Some(expected));
    assert_eq!(advice(&site, 31), None);

    // A rollback of the stack would now undo only the later deploy, which leaves the service alone.
    let mut spec = app(2);
    container(declared(&mut spec, "db")).image = "db:3".to_owned();
    site.deploy(&spec);
    let text = advice(&site, 0).unwrap();
    assert!(text.ends_with("`ctl service rollback app_web`."), "{text}");
}
