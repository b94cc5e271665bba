//! Finds data that becomes older than the last completed migration or other one-shot service.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::api::time::system_time;
use shoal_proto::v1::ConsequenceKind as Kind;
use shoal_proto::{StackId, Timestamp};

use super::Review;
use crate::orchestrator::{finished_work, rerun};
use crate::store::{Key, Service, Stack, Store, Volume};
use crate::volume::data_time;

pub(super) fn detect(review: &mut Review<'_>) {
    if !review.wants(Kind::OutdatedData) {
        return;
    }

    let Review { after, written, .. } = *review;
    // Finding a completion scans the service's tasks, and a service may have a volume per task.
    let mut completions = BTreeMap::new();
    let mut completed_at = |service: &Service| {
        let find = || finished_work::completed_at(after, service);
        *completions.entry(service.id).or_insert_with(find)
    };
    for key in written {
        let Key::Volume(id) = key else { continue };
        let Some(volume) = after.volume(*id) else { continue };
        let Some(time) = time_of_new_data(review, volume) else { continue };

        let one_shots = rerun::outdated_with(after, volume, time, &mut completed_at);
        if !one_shots.is_empty() {
            let description = describe(review, volume, time, &one_shots);
            review.add(Kind::OutdatedData, &volume.name, &description);
        }

        let mut others = rerun::clients(after, volume);
        others.retain(|client| {
            review.may_name(client) && one_shots.iter().all(|one_shot| one_shot.id != client.id)
        });
        if one_shots.is_empty() {
            review.suspected.extend(code_since(after, volume, time, &others));
        }
        others.retain(|client| {
            completed_at(client).is_some_and(|at| system_time(&at) > system_time(&time))
        });
        review.suspected.extend(describe_jobs(volume, &others));
    }
}

/// Returns the time of the data that the change set gives to the volume, now or by an operation.
fn time_of_new_data(review: &Review<'_>, volume: &Volume) -> Option<Timestamp> {
    if let Some(operation) = review.started_operation(volume) {
        return data_time::of_operation(volume, operation);
    }
    let old = review.before.volume(volume.id)?;
    volume.backup.rewound_to.filter(|_| old.copy_id != volume.copy_id)
}

fn describe(
    review: &Review<'_>,
    volume: &Volume,
    time: Timestamp,
    one_shots: &[&Service],
) -> String {
    let store = review.after;
    let named: Vec<&Service> =
        one_shots.iter().copied().filter(|service| review.may_name(service)).collect();
    let mut names: Vec<&str> = named.iter().map(|service| service.spec.name.as_str()).collect();
    if named.len() < one_shots.len() {
        names.push("other users' services");
    }
    let names = names.join(", ");
    let lacks = if time == data_time::UNKNOWN { "may lack" } else { "lacks" };
    let mut description = format!("gives {volume} data that {lacks} the results of {names}");

    let ids: BTreeSet<StackId> = named.iter().filter_map(|service| service.stack).collect();
    let stacks: Vec<_> = ids.into_iter().filter_map(|id| store.stack(id)).collect();
    let deploys: Vec<String> =
        stacks.iter().filter_map(|stack| deploys_since(store, stack, time)).collect();
    if !deploys.is_empty() {
        description += &format!(" (deployed since: {})", deploys.join(" and "));
    }

    description += &format!("; accepting runs {names} again before any dependent service starts");
    // Without a revision in the backup, a stack's restore is no alternative to itself.
    let is_stack_restore = is_in_stack_restore(store, volume);
    for stack in stacks.iter().filter(|_| !is_stack_restore) {
        let name = &stack.spec.name;
        description += &format!(
            ", or a restore of the stack (\"ctl stack restore {name}\") returns code and data to \
             one backup"
        );
    }
    description
}

/// Names the `jobs` that have completed since the time of the data, and do not run again.
fn describe_jobs(volume: &Volume, jobs: &[&Service]) -> Option<String> {
    let names: Vec<&str> = jobs.iter().map(|job| job.spec.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "gives {volume} data that may lack the results of {}; if the data needs a job, run it \
             again (\"ctl service update --force SERVICE\")",
            names.join(", ")
        )
    })
}

/// Names the deploys of the stacks of `clients` since `time`. A service may migrate when it starts.
fn code_since(
    store: &Store,
    volume: &Volume,
    time: Timestamp,
    clients: &[&Service],
) -> Vec<String> {
    let ids: BTreeSet<StackId> = clients.iter().filter_map(|client| client.stack).collect();
    let mut descriptions = Vec::new();
    for stack in ids.into_iter().filter_map(|id| store.stack(id)) {
        let Some(deploys) = deploys_since(store, stack, time) else { continue };
        let mut description = format!(
            "gives {volume} data from before {deploys}, whose code may need a newer schema"
        );
        if !is_in_stack_restore(store, volume) {
            let name = &stack.spec.name;
            description += &format!(
                "; a restore of the stack (\"ctl stack restore {name}\") returns the code to a \
                 backup too"
            );
        }
        descriptions.push(description);
    }
    descriptions
}

fn is_in_stack_restore(store: &Store, volume: &Volume) -> bool {
    volume.running_operation().is_some_and(|running| store.restore_plan(&running.batch).is_some())
}

/// Names the revisions of `stack` that are newer than the data, if its time is known.
fn deploys_since(store: &Store, stack: &Stack, time: Timestamp) -> Option<String> {
    let later = store
        .stack_revisions(stack.id)
        .filter(|revision| system_time(&revision.meta.created_at) > system_time(&time));
    let numbers: Vec<u64> = later.map(|revision| revision.id.number).collect();

    let name = &stack.spec.name;
    match numbers[..] {
        _ if time == data_time::UNKNOWN => None,
        [] => None,
        [only] => Some(format!("revision {only} of stack {name}")),
        [first, .., last] => Some(format!("revisions {first} to {last} of stack {name}")),
    }
}
