//! Tests of the findings about data, and a stack on which the other detectors of deploys are tested.

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{
    ClusterState, ContainerSpec, DeployStackRequest, Placement, SecretChoice, StackSource,
    StackSpec, StackVolume, TaskState,
};

use super::*;
use crate::clock_random::Context;
use crate::consequence::{ImageVolumes, Request, Verdict, review};
use crate::deploy;
use crate::stack::history::RollbackOptions;
use crate::stack::{self, Action, Commit};
use crate::store::{self, Changes, Meta};
use crate::testing::{Cluster, declared, node, placed, stack_spec, task};

pub(crate) fn container(spec: &mut StackSpec) -> &mut ContainerSpec {
    declared(spec, "db").task.get_or_insert_default().container.get_or_insert_default()
}

/// Returns the stack `app`, whose service `db` has the mounts `SOURCE:TARGET`.
pub(crate) fn app(mounts: &[&str]) -> StackSpec {
    let mut spec = stack_spec("app", &["db"]);
    for text in mounts {
        let (source, target) = text.split_once(':').unwrap();
        let kind = if source.starts_with('/') { MountType::Bind } else { MountType::Volume };
        let mut mount = Mount { source: source.into(), target: target.into(), ..Mount::default() };
        mount.set_type(kind);
        container(&mut spec).mounts.push(mount);

        if kind == MountType::Volume && !source.is_empty() {
            let volume =
                StackVolume { key: source.into(), name: source.into(), ..Default::default() };
            spec.volumes.push(volume);
        }
    }
    spec
}

pub(crate) fn request(spec: &StackSpec) -> DeployStackRequest {
    DeployStackRequest { spec: Some(spec.clone()), ..DeployStackRequest::default() }
}

/// Returns the kinds that lack consent, separated by commas.
pub(crate) fn asked(verdict: Verdict) -> String {
    verdict.accept().err().map(|required| required.kinds().to_string()).unwrap_or_default()
}

fn deploy_request(
    store: &Store,
    request: &DeployStackRequest,
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    let summary =
        deploy::decide_deploy(store, request, Default::default(), context, changes).unwrap();
    let action = Action::Deploy { options: None, access: None };
    let commit = Commit { stack: "app", action, source: request.source.as_ref(), author: None };
    stack::commit(store, commit, &summary, context, changes).unwrap();
}

pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    pub(crate) images: Option<ImageVolumes>,
    pub(crate) abandoned_paths: Vec<String>,
}

impl Site {
    pub(crate) fn new() -> Self {
        let mut cluster = Cluster::default();
        let state = ClusterState { protocol: PROTOCOL_VERSION, ..ClusterState::default() };
        cluster.put(store::Cluster { meta: Meta::default(), state });
        cluster.put(node(1));
        Self { cluster, images: None, abandoned_paths: Vec::new() }
    }

    /// Deploys `request`, and starts no task.
    pub(crate) fn deployed(mut self, request: &DeployStackRequest) -> Self {
        self.cluster
            .commit(|store, context, changes| deploy_request(store, request, context, changes));
        self
    }

    /// Starts a task of `db` that has this many anonymous volumes.
    pub(crate) fn started(mut self, anonymous_volumes: usize) -> Self {
        let service = self.cluster.store.service_by_name("app_db").unwrap();
        let mut running = placed(task(1, service, 1), 1, TaskState::Running);
        running.status.container_id = "0123".to_owned();
        running.status.anonymous_volumes = vec!["4567".to_owned(); anonymous_volumes];
        self.cluster.put(running);
        self
    }

    fn review(
        &mut self,
        origin: Origin,
        build: impl FnOnce(&Store, &mut Context<'_>, &mut Changes),
    ) -> Verdict {
        let request = Request {
            images: self.images.as_ref(),
            abandoned_paths: &self.abandoned_paths,
            ..Request::new(origin)
        };
        self.cluster.with(|store, context| {
            let mut changes = Changes::default();
            build(store, context, &mut changes);
            review(store, &changes, request).unwrap()
        })
    }

    pub(crate) fn review_deploy(
        &mut self,
        origin: Origin,
        request: &DeployStackRequest,
    ) -> Verdict {
        self.review(origin, |store, context, changes| {
            deploy_request(store, request, context, changes)
        })
    }

    /// Reviews an update that gives `db` the container of `spec`.
    pub(crate) fn review_update(&mut self, spec: &StackSpec) -> Verdict {
        let wanted = container(&mut spec.clone()).clone();
        self.review(Origin::Edit, |store, context, changes| {
            let service = store.service_by_name("app_db").unwrap();
            let mut spec = (*service.spec).clone();
            spec.task.get_or_insert_default().container = Some(wanted);
            deploy::update_service(store, service, 0, spec, context, changes).unwrap();
        })
    }

    /// Reviews a return to the first revision.
    fn review_return(&mut self, origin: Origin) -> Verdict {
        self.review(origin, |store, context, changes| {
            let stack = store.stack_by_name("app").unwrap();
            let first = store.stack_revisions(stack.id).next().unwrap();
            let after_failure = origin == Origin::AutomaticRollback;
            let options = RollbackOptions { after_failure, ..RollbackOptions::default() };
            history::roll_back(store, first, options, context, changes).unwrap();
        })
    }
}

#[test]
fn deploys_and_updates_ask_only_if_written_data_is_left_behind() {
    for (old, new, expected) in [
        (&["app_data:/data"][..], &["app_typo:/data"][..], "other-data"),
        (&["app_data:/data"], &["app_data:/other"], "other-data"),
        (&["app_data:/data"], &[], "other-data"),
        (&["/srv/app/data:/app/data"], &["/srv/new:/app"], "other-data"),
        (&[":/data"], &["app_data:/data"], "anonymous-volume"),
        (&["app_data:/data"], &["app_data:/data", "app_logs:/logs"], ""),
        (&["/srv/app/data:/app/data"], &["/srv/app:/app"], ""),
        (&[":/data"], &[":/data", "app_logs:/logs"], ""),
    ] {
        let mut site = Site::new().deployed(&request(&app(old)));
        let deploy = request(&app(new));
        assert_eq!(asked(site.review_deploy(Origin::Deploy, &deploy)), "", "unwritten {old:?}");

        let mut site = site.started(1);
        for origin in [Origin::Deploy, Origin::GitSync] {
            assert_eq!(asked(site.review_deploy(origin, &deploy)), expected, "{old:?} to {new:?}");
        }
        assert_eq!(asked(site.review_update(&app(new))), expected, "{old:?} to {new:?}");
    }
}

#[test]
fn removing_a_path_or_replacing_a_file_asks_only_in_a_git_sync() {
    for (old, new, attended, unattended) in [
        (&["/srv/src:/app/src"][..], &[][..], "", "other-data"),
        (&["/srv/app:/app", "/srv/src:/app/src"], &["/srv/app:/app"], "", "other-data"),
        (&["app_project-src:/app/src"], &[], "", "other-data"),
        (&["/srv/a.conf:/etc/nginx.conf"], &[], "", "other-data"),
        (&["/srv/a.conf:/etc/nginx.conf"], &["/srv/b.conf:/etc/nginx.conf"], "", "other-data"),
        (&["/var/run/docker.sock:/var/run/docker.sock"], &[], "", ""),
        (&["/etc/localtime:/etc/localtime"], &["/srv/zone:/etc/localtime"], "", ""),
        (&["/srv/db:/data"], &["/srv/typo:/data"], "other-data", "other-data"),
        (&["/srv/db:/data"], &["app_data:/data"], "other-data", "other-data"),
        (&["/srv/a:/www/a.com"], &["/srv/b:/www/a.com"], "other-data", "other-data"),
    ] {
        let mut site = Site::new().deployed(&request(&app(old))).started(0);
        let deploy = request(&app(new));
        let found = [
            site.review_deploy(Origin::Deploy, &deploy),
            site.review_update(&app(new)),
            site.review_deploy(Origin::GitSync, &deploy),
        ];
        assert_eq!(found.map(asked), [attended, attended, unattended], "{old:?} to {new:?}");
    }
}

#[test]
fn project_records_whether_a_replaced_path_is_a_file() {
    for (is_file, expected) in [(true, ""), (false, "other-data")] {
        let project = |path: &str| {
            let host_path = format!("/srv/{path}");
            let spec = app(&[&format!("{host_path}:/etc/Caddyfile")]);
            let mount = SourceMount {
                service: "app_db".into(),
                target: "/etc/Caddyfile".into(),
                path: path.into(),
                host_path,
                is_file,
                ..SourceMount::default()
            };
            let source = Some(StackSource { mounts: vec![mount], ..StackSource::default() });
            DeployStackRequest { source, ..request(&spec) }
        };
        let mut site = Site::new().deployed(&project("old")).started(0);
        assert_eq!(asked(site.review_deploy(Origin::Deploy, &project("new"))), expected);
    }
}

#[test]
fn rollback_drops_what_the_deploy_has_added_without_a_question() {
    for added in ["app_data:/data", ":/data"] {
        let site = Site::new().deployed(&request(&app(&[])));
        let mut site = site.deployed(&request(&app(&[added]))).started(1);
        for origin in [Origin::Rollback, Origin::AutomaticRollback] {
            assert_eq!(asked(site.review_return(origin)), "", "{added} in {origin:?}");
        }

        let verdict = site.review(Origin::Rollback, |store, context, changes| {
            let service = store.service_by_name("app_db").unwrap();
            deploy::roll_back_service(
                store,
                service,
                0,
                SecretChoice::Keep.into(),
                context,
                changes,
            )
            .unwrap();
        });
        assert_eq!(asked(verdict), "", "{added}");
    }
}

#[test]
fn rollback_past_the_addition_of_a_volume_asks() {
    for (added, expected) in [("app_data:/data", "other-data"), (":/data", "anonymous-volume")] {
        let mut later = app(&[added]);
        container(&mut later).image = "app:2".to_owned();
        let site = Site::new().deployed(&request(&app(&[]))).deployed(&request(&app(&[added])));
        let mut site = site.deployed(&request(&later)).started(1);
        assert_eq!(asked(site.review_return(Origin::Rollback)), expected);
    }
}

#[test]
fn return_to_a_replaced_volume_asks_unless_the_deploy_has_failed() {
    let site = Site::new().deployed(&request(&app(&["app_old:/data"])));
    let mut site = site.deployed(&request(&app(&["app_new:/data"]))).started(0);
    assert_eq!(asked(site.review_return(Origin::Rollback)), "other-data");
    assert_eq!(asked(site.review_return(Origin::AutomaticRollback)), "");
    assert!(site.review_return(Origin::Restore).warnings.concat().contains("other data"));
}

#[test]
fn project_path_may_move_with_its_checkout_and_its_data() {
    let checkout = |directory: &str, path: &str| {
        let host_path = format!("{directory}/{path}");
        let spec = app(&[&format!("{host_path}:/data")]);
        let mount = SourceMount {
            service: "app_db".into(),
            target: "/data".into(),
            path: path.into(),
            host_path,
            ..SourceMount::default()
        };
        let source = Some(StackSource { mounts: vec![mount], ..StackSource::default() });
        DeployStackRequest { source, ..request(&spec) }
    };

    let mut site = Site::new().deployed(&checkout("/srv/old", "data")).started(0);
    for (path, expected) in [("data", ""), ("typo", "other-data")] {
        let verdict = site.review_deploy(Origin::Deploy, &checkout("/srv/new", path));
        assert_eq!(asked(verdict), expected, "{path}");
    }

    // A checkout in the same place replaces the tasks, which still mount the previous directory.
    let mut in_place = checkout("/srv/old", "data");
    declared(in_place.spec.as_mut().unwrap(), "db").task.get_or_insert_default().force_update = 1;
    assert_eq!(asked(site.review_deploy(Origin::Deploy, &in_place)), "");

    site.abandoned_paths = vec!["/srv/old/data".to_owned()];
    for fresh in [checkout("/srv/new", "data"), in_place] {
        assert_eq!(asked(site.review_deploy(Origin::Deploy, &fresh)), "other-data");
    }
}

#[test]
fn only_a_constraint_that_moves_a_task_endangers_anonymous_volumes() {
    let on_node = |number: u128| {
        let constraints = vec![format!("node.id=={}", node(number).id)];
        let mut spec = app(&[":/data"]);
        declared(&mut spec, "db").task.get_or_insert_default().placement =
            Some(Placement { constraints, ..Placement::default() });
        request(&spec)
    };
    let mut site = Site::new().deployed(&request(&app(&[":/data"]))).started(1);
    site.cluster.put(node(2));
    for (number, expected) in [(1, ""), (2, "anonymous-volume"), (3, "anonymous-volume")] {
        let verdict = site.review_deploy(Origin::Deploy, &on_node(number));
        assert_eq!(asked(verdict), expected, "node {number}");
    }
}

#[test]
fn new_service_succeeds_a_removed_service_only_with_the_same_image() {
    let mut site = Site::new().deployed(&request(&app(&["app_data:/data"]))).started(0);
    for (image, expected) in [("app:2", "other-data"), ("other:1", "")] {
        let mut spec = app(&["app_store:/data"]);
        container(&mut spec).image = image.to_owned();
        declared(&mut spec, "db").name = "app_store".to_owned();
        spec.services[0].name = "store".to_owned();

        let deploy = DeployStackRequest { prune: true, ..request(&spec) };
        let found = site.review_deploy(Origin::Deploy, &deploy);
        assert_eq!(asked(found), expected, "{image}");
    }
}
