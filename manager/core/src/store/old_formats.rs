//! Recovers typed fields from the sentences that stood for them in formats 9 to 11.
//!
//! This happens when an object is decoded, and not in a step of the migration: an older manager drops
//! the fields from each object that it writes, and the state in a backup is never converted. The
//! wording here is that of the old releases, and must not follow today's messages.

use shoal_proto::v1::{
    self, AlertCondition, AlertFact, AlertFactKind, OpenedRoute, OpenedRoutes, StackRestore,
};

use super::RevisionKind;

/// Returns the losses of access rules that the user of a restore has accepted. A warning in any
/// other form grants nothing.
pub(super) fn accepted_routes(restore: &StackRestore) -> OpenedRoutes {
    let warnings = restore.warnings.iter();
    let accepted = warnings.filter_map(|warning| warning.strip_prefix("this restore "));
    OpenedRoutes { entries: accepted.filter_map(opened_route).collect() }
}

fn opened_route(description: &str) -> Option<OpenedRoute> {
    if description == "may open routes to more clients, because there are too many to compare" {
        return Some(OpenedRoute { address: "routes".to_owned(), ..OpenedRoute::default() });
    }

    let opened = description.strip_prefix("opens ")?;
    if let Some(moved) =
        opened.strip_suffix(", whose application may listen there in that revision")
    {
        let (address, guarded_by) = moved.split_once(" without the access rules of ")?;
        let (address, guarded_by) = (address.to_owned(), guarded_by.to_owned());
        return Some(OpenedRoute { address, guarded_by, rules: Vec::new() });
    }

    let (address, rules) =
        opened.strip_suffix(" cannot be kept")?.rsplit_once(" to more clients, because its ")?;
    Some(OpenedRoute {
        address: address.to_owned(),
        rules: rules.split(" and ").map(str::to_owned).collect(),
        guarded_by: String::new(),
    })
}

/// Adds the partly migrated stacks to `run`, and marks its canceled volumes. Changes nothing in a run
/// that has these fields.
pub(super) fn complete_backup_run(run: &mut v1::BackupRun) {
    const PARTLY_MIGRATED: &str = " had not completed, so the saved data may be partly migrated";
    if run.partly_migrated_stacks.is_empty() {
        let deploys = run.warnings.iter().filter_map(|text| text.strip_prefix("a deploy of "));
        let stacks = deploys.filter_map(|text| text.strip_suffix(PARTLY_MIGRATED));
        run.partly_migrated_stacks = stacks.map(str::to_owned).collect();
    }

    for entry in &mut run.volumes {
        entry.canceled |= !entry.error.is_empty() && entry.error == run.cancellation;
    }
}

/// Returns the number of the revision that a service's `revision` has restored, if it is a rollback.
pub(super) fn restored_revision(revision: &v1::Revision) -> Option<u64> {
    let number = revision.restored_revision.or_else(|| rollback_target(&revision.origin));
    number.filter(|number| *number != 0)
}

fn rollback_target(origin: &str) -> Option<u64> {
    origin.strip_prefix("rolled back to revision ")?.parse().ok()
}

/// Returns the kind of a stack's revision that has only an origin.
pub(super) fn revision_kind(origin: &str) -> RevisionKind {
    match origin {
        "failed deploy" => RevisionKind::Failed,
        "changed between deploys" => RevisionKind::Edited,
        "did not complete" => RevisionKind::Incomplete,
        "changed while incomplete" => RevisionKind::EditedIncomplete,
        _ => rollback_target(origin).map_or(RevisionKind::Deployed, RevisionKind::Rollback),
    }
}

/// Returns the facts of `alert`, so that an upgrade does not announce them again.
pub(super) fn alert_facts(alert: &v1::Alert) -> Vec<AlertFact> {
    const PHRASES: [(AlertFactKind, &str); 5] = [
        (AlertFactKind::LargestUsers, ". Largest: "),
        (AlertFactKind::CertificateExpired, "because its certificate has expired"),
        (AlertFactKind::CertificateNotYetValid, "because its certificate is not valid yet"),
        (AlertFactKind::Unrepaired, "has copies that differ"),
        (AlertFactKind::Effects, "; this also affects "),
    ];
    if let Some(facts) = &alert.facts {
        return facts.entries.clone();
    }

    let fact =
        |kind: AlertFactKind, key: &str| AlertFact { kind: kind.into(), key: key.to_owned() };
    if matches!(alert.condition(), AlertCondition::HostError | AlertCondition::HostWarning) {
        let quoted = alert.summary.split_once(" reports: ").into_iter();
        let problems = quoted.flat_map(|(_, problems)| problems.split(". Also: "));
        return problems.map(|problem| fact(AlertFactKind::Finding, problem)).collect();
    }

    let found = PHRASES.into_iter().filter(|(_, phrase)| alert.summary.contains(*phrase));
    found.map(|(kind, _)| fact(kind, "")).collect()
}

#[cfg(test)]
mod tests;
