//! Images that are not applied although they may work, and failures that are not the image's fault.

use super::*;

#[test]
fn image_that_drops_a_volume_needs_confirmation() {
    let mut site = Site::following(&auto());
    let hazards = [("a".to_owned(), "no /data".to_owned())].into();
    site.poll(&CheckOutcome::Resolved(CheckImageTagResponse {
        digest: "b".to_owned(),
        hazards,
        same_as: Vec::new(),
    }));
    site.push("b");
    assert_eq!(site.listed(), (ImageUpdateState::Rejected, "no /data".to_owned()));
    assert_eq!(site.apply_image(true).unwrap(), Succeeded);
    assert_eq!(site.serving(), ["app:1@b"; 2]);
}

#[test]
fn follower_that_requires_approval_updates_only_on_request() {
    use shoal_proto::v1;

    for (follows, require_approval, waits) in
        [(true, true, true), (true, false, false), (false, true, false)]
    {
        let mut site = Site::following(&auto());
        let follow = follows.then(v1::GitFollow::default);
        let state = v1::GitSourceState::Synced.into();
        let sync = Some(v1::GitSync { state, ..Default::default() });
        site.cluster.put(store::GitSource {
            id: shoal_proto::GitSourceId::from_bits(1),
            meta: Meta::default(),
            spec: v1::GitSourceSpec { require_approval, ..Default::default() },
            status: v1::GitSource { stack: "app".to_owned(), follow, sync, ..Default::default() },
            secrets: Default::default(),
            owner: None,
            choices: Default::default(),
            plan: None,
            log: String::new(),
            inputs: Default::default(),
            environment: Default::default(),
        });

        site.push("b");
        assert_eq!(site.listed().1.contains("need approval"), waits);
        assert_eq!(site.serving() == ["app:1@a"; 2], waits, "{follows}, {require_approval}");
        assert_eq!(site.apply_image(false).unwrap(), Succeeded);
        assert_eq!(site.serving(), ["app:1@b"; 2]);
    }
}

#[test]
fn restored_service_skips_the_present_image_of_its_tag() {
    let mut site = Site::following(&auto());
    let mut web = Service::clone(&site.web());
    site.cluster.with(|_, context| crate::rules::image_policy::reject_latest(&mut web, context));
    site.cluster.put(web);
    site.push("b");
    assert_eq!(site.serving(), ["app:1@a"; 2]);
    site.push("c");
    assert_eq!(site.serving(), ["app:1@c"; 2]);
}

#[test]
fn restored_cluster_skips_the_present_image_of_each_tag() {
    let mut site = Site::following(&auto());
    site.cluster.store = site.cluster.with(|store, context| {
        let mut store = store.clone();
        let resume = |state: &mut shoal_proto::v1::ClusterState| state.recovery = None;
        crate::restore::recovery::begin(&mut store, Default::default(), resume, context).unwrap();
        store
    });
    site.poll(&resolved("b", &[]));
    assert_eq!(site.listed().0, ImageUpdateState::Rejected);
    assert_eq!(site.web().image(), "app:1@a");
    site.poll(&resolved("c", &[]));
    assert_ne!(site.listed().0, ImageUpdateState::Rejected);
}

#[test]
fn image_that_cannot_be_pulled_gets_one_more_attempt() {
    let mut site = Site { unavailable: "app:1@b", ..Site::following(&auto()) };
    for (minutes, revision) in [(0, 3), (30, 3), (31, 5), (600, 5)] {
        site.cluster.now += Duration::from_secs(minutes * 60);
        assert_eq!((site.push("b"), site.stack().revision), (RolledBack, revision));
    }
}

#[test]
fn update_waits_for_an_unhealthy_dependency() {
    let mut site = Site::following(&auto());
    let db = site.cluster.store.tasks().find(|task| image(task) == "db:1").unwrap();
    let (task, mut status) = (db.id, db.status.clone());
    status.set_health(Health::Unhealthy);
    site.cluster.apply(vec![Change::Report { task, status }]);
    site.poll(&resolved("b", &[]));
    assert_eq!(site.listed().1, "waiting, because service app_db is not healthy");
}
