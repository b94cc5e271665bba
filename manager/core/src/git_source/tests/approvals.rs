//! Which commits wait for approval, and what an approval covers.

use shoal_proto::v1::{Mount, MountType, StackVolume};

use super::*;

/// Returns the stack with one volume for `db`. An empty `source` makes it anonymous.
fn with_volume(source: &str, target: &str) -> StackSpec {
    let (mut spec, name) = (app("1"), source.to_owned());
    let mut mount = Mount { source: name.clone(), target: target.to_owned(), ..Mount::default() };
    mount.set_type(MountType::Volume);
    container(&mut spec, "db").mounts.push(mount);
    let volume = StackVolume { key: name.clone(), name, ..StackVolume::default() };
    spec.volumes.extend((!source.is_empty()).then_some(volume));
    spec
}

fn without_db() -> StackSpec {
    let mut spec = app("1");
    spec.services.retain(|service| service.name != "db");
    spec
}

#[track_caller]
fn assert_waits(site: &Site, spec: &StackSpec, consequence: &str) {
    let mut site = site.clone();
    let revision = site.revision();
    assert_eq!((site.push("second", spec), site.revision()), (AwaitingApproval, revision));
    let sync = site.sync();
    assert!(sync.consequences.iter().any(|text| text.contains(consequence)), "{sync:?}");
    assert_eq!(site.announced(), ["approval_required"]);
    site.review(ADMIN, sync.number, true).unwrap();
    assert_eq!(site.poll("second"), Building);
    site.submit(site.request(spec)).unwrap();
    assert_eq!(site.source().state(), Deploying);
}

#[test]
fn leaving_a_named_volume_behind_needs_approval() {
    let mut site = Site::new().running(&with_volume("app_data", "/data"));
    let mut renamed = with_volume("app_other", "/data");
    declared(&mut renamed, "db").name = "app_store".to_owned();
    renamed.services[0].name = "store".to_owned();
    let moved = with_volume("app_data", "/other");
    for spec in
        [with_volume("app_typo", "/data"), with_volume("", "/data"), moved, renamed, app("1")]
    {
        assert_waits(&site, &spec, "empty or other data at /data");
    }
    assert_eq!(site.push("second", &without_db()), Synced);
}

#[test]
fn deleting_an_anonymous_volume_needs_approval() {
    let start = |spec| Site { anonymous_volumes: 1, ..Site::new() }.running(&spec);
    let (listed, mut of_image) = (start(with_volume("", "/data")), start(app("1")));
    let named = with_volume("app_data", "/data");
    assert_waits(&listed, &named, "anonymous volume");
    assert_waits(&of_image, &named, "on empty data");
    assert_eq!(of_image.push("second", &app("2")), Synced);
}

#[test]
fn removing_a_backup_policy_needs_approval() {
    let spec = with_volume("app_data", "/data");
    let mut site = Site::new().running(&spec);
    let mut stack = store::Stack::clone(site.cluster.store.stack_by_name("app").unwrap());
    Arc::make_mut(&mut stack.spec).volumes[0].backup = Some(v1::BackupPolicy::default());
    site.cluster.put(stack);
    assert_waits(&site, &spec, "removes the backup policy of volume app_data");
}

#[test]
fn removing_a_service_of_other_files_needs_approval() {
    let mut site = Site::new().running(&app("1"));
    site.set(ADMIN, &with_url("https://git.example.com/other.git")).unwrap();
    assert_waits(&site, &without_db(), "removes service app_db");
}

#[test]
fn approval_covers_one_commit_and_the_reviewed_consequences() {
    let mut spec = with_volume("app_data", "/data");
    let (mut site, mut request) = (Site::new().running(&spec), with_url(URL));
    request.spec.get_or_insert_default().require_approval = true;
    site.set(ADMIN, &request).unwrap();
    assert_eq!(site.push("readme", &spec), Synced);
    container(&mut spec, "web").image = "web:2".to_owned();
    assert_eq!(site.push("second", &spec), AwaitingApproval);
    assert_eq!(site.source().plan.as_ref().unwrap().changes.len(), 1);
    let reviewed = site.sync().number;
    assert_eq!(site.push("third", &spec), AwaitingApproval);
    assert!(site.review(ADMIN, reviewed, true).is_err());
    site.review(ADMIN, site.sync().number, true).unwrap();
    assert_eq!(site.push("third", &app("2")), AwaitingApproval);
    site.review(ADMIN, site.sync().number, false).unwrap();
    assert_eq!((site.poll("third"), site.revision()), (Rejected, 1));
}

#[test]
fn starting_a_service_that_was_scaled_to_zero_by_hand_needs_approval() {
    let mut idle = app("1");
    crate::rules::revision::set_replicas(declared(&mut idle, "db"), 0);
    let mut site = Site::new().running(&idle);
    assert_eq!(site.push("start", &app("1")), Synced);
    site.cluster.commit(|store, context, changes| {
        deploy::scale_service(store, store.service_by_name("app_db").unwrap(), 0, context, changes)
            .unwrap();
    });
    assert_waits(&site, &app("1"), "starts service app_db");
}

#[test]
fn undoing_a_manual_edit_needs_approval_even_if_the_commit_changes_nothing() {
    let mut site = Site::new().running(&app("1"));
    site.cluster.commit(|store, context, changes| {
        let web = store.service_by_name("app_web").unwrap();
        let mut spec = (*web.spec).clone();
        let container = spec.task.get_or_insert_default().container.get_or_insert_default();
        container.env.push("FEATURE=off".to_owned());
        deploy::update_service(store, web, 0, spec, context, changes).unwrap();

        let author = Author { user: "ann".to_owned(), ..Author::default() };
        stack::history::drift::record_edits(store, Some(&author), context, changes);
    });
    assert_waits(&site, &app("1"), "undoes a change: ann changed environment.FEATURE");
}

#[test]
fn image_that_moves_its_volume_needs_approval() {
    let images = [("db:17", "/db/data"), ("db:17.1", "/db/data"), ("db:18", "/db")];
    let images = images.map(|(image, path)| (image.to_owned(), vec![path.to_owned()]));
    for (base, anonymous_volumes, consequence) in [
        (app("1"), 1, "its anonymous volume at /db/data"),
        (with_volume("app_data", "/db/data"), 0, "a volume at /db instead of /db/data"),
    ] {
        let version = |tag: &str| {
            let mut spec = base.clone();
            container(&mut spec, "db").image = format!("db:{tag}");
            spec
        };
        let site = Site { anonymous_volumes, images: images.clone().into(), ..Site::new() };
        let mut site = site.running(&version("17"));
        assert_waits(&site, &version("18"), consequence);
        assert_waits(&site, &version("19"), "cannot be read");
        assert_eq!(site.push("patch", &version("17.1")), Synced);
    }
}
