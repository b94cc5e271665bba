use shoal_proto::{AlertId, BackupId, ServiceId, StackId};

use super::*;
use crate::store::{Alert, BackupRun, Restore, Revision, StackRevision};

fn accepted(warning: &str, stored: Option<OpenedRoutes>) -> Vec<OpenedRoute> {
    let (id, warnings) = (StackId::from_bits(1).to_string(), vec![warning.to_owned()]);
    let record = v1::StackRestoreRecord {
        restore: Some(StackRestore { id, warnings, ..Default::default() }),
        plan: Some(v1::StackRestorePlan { accepted_routes: stored, ..Default::default() }),
        meta: None,
    };
    Restore::try_from(record).unwrap().plan.unwrap().accepted_routes.unwrap().entries
}

#[test]
fn old_restore_has_consent_only_for_the_rules_that_it_named() {
    let route = |address: &str, rules: &[&str], guarded_by: &str| OpenedRoute {
        address: address.to_owned(),
        rules: rules.iter().map(ToString::to_string).collect(),
        guarded_by: guarded_by.to_owned(),
    };
    let lost = "opens a.test/admin to more clients, because its basic_auth and allow list cannot be \
                kept";
    let moved = "opens port 81 of service app_web without the access rules of a.test, whose \
                 application may listen there in that revision";
    let unknown = "may open routes to more clients, because there are too many to compare";

    for (description, expected) in [
        (lost, route("a.test/admin", &["basic_auth", "allow list"], "")),
        (moved, route("port 81 of service app_web", &[], "a.test")),
        (unknown, route("routes", &[], "")),
    ] {
        let warning = format!("this restore {description}");
        assert_eq!(accepted(&warning, None), [expected]);

        // A warning that quotes the sentence, or one beside the typed field, is no consent.
        assert_eq!(accepted(&format!("app_db: {warning}"), None), []);
        assert_eq!(accepted(&warning, Some(OpenedRoutes::default())), []);
    }
    assert_eq!(accepted("this restore replaces secret app_key", None), []);
}

#[test]
fn backup_run_regains_the_fields_that_an_older_manager_drops() {
    let migrated = "a deploy of app had not completed, so the saved data may be partly migrated";
    let entry = |error: &str| v1::BackupRunVolume { error: error.to_owned(), ..Default::default() };
    let run = v1::BackupRun {
        id: BackupId::from_bits(1).to_string(),
        warnings: vec!["volume old is not backed up".to_owned(), migrated.to_owned()],
        cancellation: "canceled by ann".to_owned(),
        volumes: ["", "no space", "canceled by ann"].map(entry).into(),
        ..Default::default()
    };

    let decoded = BackupRun::try_from(v1::BackupRunRecord { meta: None, run: Some(run) }).unwrap();

    assert_eq!(decoded.run.partly_migrated_stacks, ["app"]);
    let canceled = Vec::from_iter(decoded.run.volumes.iter().map(|entry| entry.canceled));
    assert_eq!(canceled, [false, false, true]);
    assert_eq!(BackupRun::try_from(v1::BackupRunRecord::from(&decoded)).unwrap(), decoded);
}

#[test]
fn old_revision_gets_a_kind_that_outlasts_its_wording() {
    for (origin, kind) in [
        ("deployed", RevisionKind::Deployed),
        ("restored from backup 0123456789ab", RevisionKind::Deployed),
        ("rolled back to revision 12", RevisionKind::Rollback(12)),
        ("changed between deploys", RevisionKind::Edited),
        ("failed deploy", RevisionKind::Failed),
        ("did not complete", RevisionKind::Incomplete),
        ("changed while incomplete", RevisionKind::EditedIncomplete),
    ] {
        let reworded = || "rolled back to revision 99".to_owned();
        let stack_id = StackId::from_bits(1).to_string();
        let old = v1::StackRevision { stack_id, origin: origin.to_owned(), ..Default::default() };
        let decoded = StackRevision::try_from(old).unwrap();
        let stored = v1::StackRevision { origin: reworded(), ..(&decoded).into() };
        assert_eq!([decoded.kind, StackRevision::try_from(stored).unwrap().kind], [kind; 2]);

        let service_id = ServiceId::from_bits(1).to_string();
        let old = v1::Revision { service_id, origin: origin.to_owned(), ..Default::default() };
        let decoded = Revision::try_from(old).unwrap();
        let stored = v1::Revision { origin: reworded(), ..(&decoded).into() };
        let restored = (kind == RevisionKind::Rollback(12)).then_some(12);
        assert_eq!([decoded.restored, Revision::try_from(stored).unwrap().restored], [restored; 2]);
    }
}

#[test]
fn old_alert_gets_the_facts_that_it_has_announced() {
    use AlertCondition::{DiskFull, HostError, MirrorDifferent, NodeDown};
    use AlertFactKind::{CertificateExpired, Effects, Finding, LargestUsers, Unrepaired};
    let locked_out = "node n is down, and cannot reconnect because its certificate has expired; \
                      this also affects volume db";

    for (condition, summary, expected) in [
        (NodeDown, "node n is down", vec![]),
        (NodeDown, locked_out, vec![(CertificateExpired, ""), (Effects, "")]),
        (DiskFull, "node n has a full disk: 99%. Largest: db", vec![(LargestUsers, "")]),
        (MirrorDifferent, "volume db has copies that differ in 4 kB", vec![(Unrepaired, "")]),
        (HostError, "node n reports: a. Also: b", vec![(Finding, "a"), (Finding, "b")]),
    ] {
        let old = v1::Alert {
            id: AlertId::from_bits(1).to_string(),
            condition: condition.into(),
            summary: summary.to_owned(),
            ..Default::default()
        };
        let decoded = Alert::try_from(old).unwrap();
        let facts = Vec::from_iter(decoded.facts.iter().map(|fact| (fact.kind(), &*fact.key)));
        assert_eq!(facts, expected);

        let current = Alert { facts: Vec::new(), ..decoded.clone() };
        assert_eq!(Alert::try_from(v1::Alert::from(&current)).unwrap(), current);
    }
}
