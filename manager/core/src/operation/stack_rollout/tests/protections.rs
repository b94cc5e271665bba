//! Rotated secrets, backup policies and other changes survive deploys and rollbacks.

use shoal_proto::v1::{
    BackupPolicy, BackupRepository, PayloadKind, PayloadReference, PayloadSpec, StackPayload,
    StackVolume,
};

use super::*;
use crate::secrets_configs::{self, PayloadUpdate};

fn declare_secret(spec: &mut StackSpec, key: &str, data: &str) {
    spec.payloads.push(StackPayload {
        key: key.to_owned(),
        spec: Some(PayloadSpec { name: format!("app_{key}"), ..PayloadSpec::default() }),
        data: data.into(),
        ..StackPayload::default()
    });
}

fn with_secret(version: u32, data: &str) -> StackSpec {
    let mut spec = app(version);
    declare_secret(&mut spec, "key", data);
    let [payload_id, name, target] = ["key", "app_key", "key"].map(str::to_owned);
    let used = PayloadReference { payload_id, name, target, ..PayloadReference::default() };
    container(declared(&mut spec, "web")).payloads.push(used);
    spec
}

fn with_backup(version: u32, password: &str) -> StackSpec {
    let mut spec = app(version);
    declare_secret(&mut spec, "restic", password);
    let (location, password_secret) = (format!("/backups/{version}"), "app_restic".to_owned());
    let repository = Some(BackupRepository { location, password_secret, ..Default::default() });
    let backup = Some(BackupPolicy { repository, ..BackupPolicy::default() });
    let (key, name) = ("data".to_owned(), "app_data".to_owned());
    spec.volumes.push(StackVolume { key, name, backup, ..StackVolume::default() });
    spec
}

impl Site {
    fn rotate(&mut self, data: &str) {
        let update = PayloadUpdate { data: Some(data.into()), ..PayloadUpdate::default() };
        self.cluster.now += Duration::from_secs(1);
        self.cluster.commit(|store, context, changes| {
            secrets_configs::update(
                store,
                PayloadKind::Secret,
                "app_key",
                &update,
                context,
                changes,
            )
            .unwrap()
        });
    }

    /// Returns the value of the secret that the web service uses.
    fn secret(&self) -> &str {
        let id = container(&mut (*self.web().spec).clone()).payloads[0].payload_id.parse().unwrap();
        std::str::from_utf8(&self.cluster.store.payload(id).unwrap().data).unwrap()
    }
}

#[test]
fn deploy_keeps_a_rotated_secret_and_stops_if_both_values_changed() {
    let mut site = Site::running(&[with_secret(1, "file")]);
    site.rotate("rotated");
    // The file's value outlives the revisions that used it.
    for version in 1..=12 {
        site.submit(&with_secret(version, "file")).unwrap();
    }
    site.settle();
    assert_eq!((site.deploy(&with_secret(12, "file")), site.secret()), (Succeeded, "rotated"));

    let edited = with_secret(12, "edited");
    let error = site.submit(&edited).unwrap_err().to_string();
    assert!(error.contains("app_key") && error.contains("--overwrite-secrets"), "{error}");
    for (choice, value) in [(SecretChoice::Keep, "rotated"), (SecretChoice::Replace, "edited")] {
        site.secrets = choice;
        assert_eq!((site.deploy(&edited), site.secret()), (Succeeded, value));
    }

    // Once the file has caught up with a rotation, it decides again.
    site.secrets = SecretChoice::Unspecified;
    site.rotate("second");
    for value in ["second", "third"] {
        assert_eq!((site.deploy(&with_secret(12, value)), site.secret()), (Succeeded, value));
    }
}

#[test]
fn rollback_keeps_or_restores_a_secret() {
    for (keep_secrets, value) in [(true, "new"), (false, "old")] {
        let mut site = Site::running(&[with_secret(1, "old"), with_secret(2, "new")]);
        assert_eq!(history::changed_secrets(&site.cluster.store, &site.previous()), ["app_key"]);
        let options = RollbackOptions { keep_secrets, ..RollbackOptions::default() };
        assert_eq!((site.roll_back(options), site.secret()), (Succeeded, value));
        assert_eq!((site.deploy(&with_secret(1, "old")), site.secret()), (Succeeded, value));
        // A restored value is not a rotation by hand.
        assert_eq!((site.deploy(&with_secret(2, "new")), site.secret()), (Succeeded, "new"));
    }
}

#[test]
fn service_rollback_needs_a_choice_for_a_changed_secret() {
    let mut site = Site::running(&[with_secret(1, "old"), with_secret(2, "new")]);
    let web = site.web();
    let mut roll_back = |choice: SecretChoice| {
        site.cluster.commit(|store, context, changes| {
            deploy::roll_back_service(store, &web, 0, choice.into(), context, changes)
        })
    };
    let names = vec!["app_key".to_owned()];
    assert_eq!(
        roll_back(SecretChoice::Unspecified),
        Err(DeployError::RevertedSecrets { names, revision: 1 })
    );
    assert_eq!(roll_back(SecretChoice::Keep), Ok(1));
    assert_eq!((site.web().image(), site.secret()), ("web:1", "new"));
}

#[test]
fn automatic_rollback_reverts_only_what_the_deploy_changed() {
    let mut site = Site { broken: "web:2", ..Site::running(&[with_secret(1, "old")]) };
    site.options.rollback_on_failure = true;
    let mut spec = with_secret(2, "new");
    assert_eq!((site.deploy(&spec), site.secret()), (RolledBack, "old"));

    container(declared(&mut spec, "web")).env.push("DEPLOYED=1".to_owned());
    site.submit(&spec).unwrap();
    site.rotate("rotated");
    let web = site.web();
    let mut edited = (*web.spec).clone();
    container(&mut edited).env.push("MANUAL=1".to_owned());
    set_replicas(&mut edited, 3);
    site.cluster.commit(|store, context, changes| {
        deploy::update_service(store, &web, 0, edited, context, changes).unwrap();
    });
    assert_eq!((site.settle(), site.secret()), (RolledBack, "rotated"));
    assert_eq!(site.serving(), ["web:1"; 3]);
    assert_eq!(container(&mut (*site.web().spec).clone()).env, ["MANUAL=1"]);
}

#[test]
fn rollback_keeps_the_backup_policy_and_its_password() {
    for first in [app(1), with_backup(1, "old")] {
        let second = with_backup(2, "new");
        let mut site = Site::running(&[first, second.clone()]);
        assert!(history::changed_secrets(&site.cluster.store, &site.previous()).is_empty());
        assert_eq!(site.roll_back(RollbackOptions::default()), Succeeded);
        assert_eq!(site.stack().spec.volumes[0].backup, second.volumes[0].backup);
        let password = site.cluster.store.newest_payload(PayloadKind::Secret, "app_restic");
        assert_eq!(&*password.unwrap().data, b"new");

        (site.broken, site.options.rollback_on_failure) = ("web:3", true);
        site.submit(&app(3)).unwrap();
        assert_eq!(site.settle(), RolledBack);
        assert_eq!(site.stack().spec.volumes[0].backup, second.volumes[0].backup);
    }
}

#[test]
fn change_during_a_good_deploy_does_not_roll_it_back() {
    let mut site = Site::running(&[with_secret(1, "old")]);
    site.options.rollback_on_failure = true;
    site.submit(&with_secret(2, "old")).unwrap();
    site.rotate("rotated");
    assert_eq!((site.settle(), site.secret()), (Succeeded, "rotated"));

    site.submit(&with_secret(3, "old")).unwrap();
    let web = site.web();
    let mut edited = (*web.spec).clone();
    container(&mut edited).image = "web:hotfix".to_owned();
    site.cluster.commit(|store, context, changes| {
        deploy::update_service(store, &web, 0, edited, context, changes).unwrap();
    });
    assert_eq!((site.settle(), site.serving()), (Failed, vec!["web:hotfix"; 2]));
}

#[test]
fn automatic_rollback_keeps_a_rotation_between_two_failed_deploys() {
    let mut site = Site { broken: "migrate:2", ..Site::running(&[with_secret(1, "file")]) };
    assert_eq!(site.deploy(&with_secret(2, "file")), Failed);
    site.rotate("rotated");
    (site.broken, site.options.rollback_on_failure) = ("migrate:3", true);
    assert_eq!((site.deploy(&with_secret(3, "file")), site.secret()), (RolledBack, "rotated"));
    assert_eq!(site.serving(), ["web:1"; 2]);
}
