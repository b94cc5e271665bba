//! The attempts of a scheduled run, and the effect of a deploy on it.

use super::*;

fn every_minute(concurrency: ConcurrencyPolicy) -> ServiceSpec {
    let mut spec = scheduled("* * * * *", concurrency);
    spec.task.get_or_insert_default().restart = None;
    spec
}

fn deploy(script: &mut Script, spec: ServiceSpec) {
    let old = script.service();
    script.cluster.commit(|store, context, changes| {
        revision::with_spec(store, &old, spec, "deployed", context).put(store, context, changes);
    });
    script.reconcile();
}

fn deploy_fix(script: &mut Script) {
    let mut spec = (*script.service().spec).clone();
    spec.task.get_or_insert_default().container.get_or_insert_default().image = "fix".to_owned();
    deploy(script, spec);
}

/// Returns the run and the spec version of each live task.
fn live_tasks(script: &Script) -> Vec<(u64, u64)> {
    let live = script.cluster.store.tasks().filter(|task| task.is_live());
    let mut tasks: Vec<_> = live.map(|task| (task.job_iteration, task.spec_version)).collect();
    tasks.sort_unstable();
    tasks
}

#[test]
fn run_is_attempted_once_unless_the_spec_has_a_policy() {
    for (restart, is_retried) in [(None, false), (Some(RestartPolicy::default()), true)] {
        let mut spec = every_minute(ConcurrencyPolicy::Forbid);
        spec.task.get_or_insert_default().restart = restart;
        let mut script = Script::new(spec);
        script.wait(60);
        script.run();
        script.end("web.1", TaskState::Failed);
        assert_eq!(live_tasks(&script).len(), usize::from(is_retried));
        assert_eq!(script.service().job.ended_at.is_none(), is_retried);

        // Only a retry blocks the next run.
        script.wait(60);
        assert_eq!(script.service().job.iteration, if is_retried { 1 } else { 2 });
    }
}

#[test]
fn unchanged_deploy_leaves_a_job_of_an_earlier_release_alone() {
    let mut spec = every_minute(ConcurrencyPolicy::Forbid);
    let restart = spec.task.get_or_insert_default().restart.get_or_insert_default();
    restart.set_condition(RestartCondition::OnFailure);
    let mut script = Script::new(spec);
    let mut stored = script.service();
    stored.job.has_current_retry_default = false;
    script.cluster.put(stored);

    let before = script.service();
    deploy(&mut script, every_minute(ConcurrencyPolicy::Forbid));
    assert_eq!(script.service(), before);
}

#[test]
fn task_gets_the_deployed_settings_until_it_starts() {
    for (state, spec_version) in [
        (None, 2),
        (Some(TaskState::Preparing), 2),
        (Some(TaskState::Starting), 1),
        (Some(TaskState::Running), 1),
    ] {
        let mut script = Script::new(every_minute(ConcurrencyPolicy::Forbid));
        script.wait(60);
        let first = newest(&script.cluster, "web.1");
        if let Some(state) = state {
            place(&mut script.cluster);
            script.end("web.1", state);
        }

        deploy_fix(&mut script);
        if state == Some(TaskState::Preparing) {
            assert!(live_tasks(&script).is_empty(), "the old task stops first");
            script.cluster.report(first, TaskState::Shutdown);
            script.reconcile();
        }
        assert_eq!(live_tasks(&script), [(1, spec_version)], "{state:?}");
    }
}

#[test]
fn overlapping_runs_that_wait_all_get_the_deployed_settings() {
    let mut script = Script::new(every_minute(ConcurrencyPolicy::Allow));
    script.wait(60);
    script.wait(60);
    deploy_fix(&mut script);
    assert_eq!(live_tasks(&script), [(1, 2), (2, 2)]);
}
