//! The previews of the branches of `app`.

use shoal_proto::NodeId;
use shoal_proto::spec::label::CLONE_OFFLINE_LABEL;
use shoal_proto::v1::{
    GitPreviewSettings, HttpRoute, Mount, MountType, NodeState, PortSpec, RouteTls, StackVolume,
};

use super::machine::GitRefs;
use super::*;
use crate::operation::stack_clone;
use crate::store::Volume;

fn previews(edit: impl FnOnce(&mut GitPreviewSettings)) -> SetGitSourceRequest {
    let mut settings = GitPreviewSettings {
        branches: vec!["feature/*".to_owned()],
        domain: "preview.test".to_owned(),
        ..GitPreviewSettings::default()
    };
    edit(&mut settings);
    SetGitSourceRequest { stack: "app".into(), previews: Some(settings), ..Default::default() }
}

/// Returns a listing with `main`, and the branches `feature/NAME` of words `NAME` or `NAME@COMMIT`.
fn listing(branches: &str) -> GitRefs {
    let features = branches.split_whitespace().map(|word| {
        let (name, commit) = word.split_once('@').unwrap_or((word, "1"));
        (format!("refs/heads/feature/{name}"), commit.to_owned())
    });
    features.chain([("refs/heads/main".to_owned(), "0".to_owned())]).collect()
}

fn with_variable(stack: &str, name: &str, value: &str) -> SetGitSourceRequest {
    let set_variables = [(name.to_owned(), value.to_owned())].into();
    SetGitSourceRequest { stack: stack.to_owned(), set_variables, ..with_url(URL) }
}

impl Site {
    fn with_previews(existing: &str) -> Self {
        let mut site = Self::new();
        site.set(ADMIN, &previews(|_| ())).unwrap();
        site.list(Some(&listing(existing)));
        site
    }

    /// Takes the leader's steps for all previews after a poll, until nothing changes. The nodes that are
    /// due delete their part at once.
    fn list(&mut self, refs: Option<&GitRefs>) {
        for _ in 0..100 {
            let version = self.cluster.store.git_sources().map(|own| (own.id, own.meta.version));
            let before = Vec::from_iter(version);
            for source in Vec::from_iter(self.cluster.store.git_sources().cloned()) {
                self.cluster.commit(|store, context, changes| match refs {
                    _ if source.is_retired() => {
                        let cleaned =
                            branches::removal::due_nodes(store, &source).into_iter().collect();
                        branches::removal::advance(store, &source, &cleaned, context, changes);
                    }
                    _ if source.is_preview() => {
                        branches::maintain(store, &source, refs, context, changes);
                    }
                    Some(refs) => branches::reconcile(store, &source, refs, context, changes),
                    None => {}
                });
            }
            if self.cluster.store.git_sources().map(|own| (own.id, own.meta.version)).eq(before) {
                return;
            }
        }
        panic!("the previews keep changing");
    }

    /// Returns the previews in the notation of [`listing`].
    fn previews(&self) -> String {
        let live = self.cluster.store.git_sources().filter(|source| !source.is_retired());
        let words = live.filter_map(|source| {
            let name = source.status.preview.as_ref()?.branch.strip_prefix("feature/")?;
            Some(format!("{name}@{}", source.status.head))
        });
        Vec::from_iter(BTreeSet::from_iter(words)).join(" ")
    }

    fn only_preview(&self) -> Arc<GitSource> {
        Arc::clone(self.cluster.store.git_sources().find(|source| source.is_preview()).unwrap())
    }

    /// Deploys the only preview with a spec that `edit` has changed.
    fn deploy_preview(&mut self, edit: impl FnOnce(&mut StackSpec)) -> Result<(), SourceError> {
        let name = self.only_preview().status.stack.clone();
        self.step_of(&name, None, Job::Available);
        let mut spec = stack_spec(&name, &["web"]);
        edit(&mut spec);
        self.submit(self.request(&spec))
    }
}

fn mount_volume(spec: &mut StackSpec, name: &str, external: bool) {
    let mount = Mount { source: name.into(), target: "/data".into(), ..Mount::default() };
    container(spec, "web").mounts.push(mount);
    let volume =
        StackVolume { key: "data".into(), name: name.into(), external, ..Default::default() };
    spec.volumes.push(volume);
}

#[test]
fn previews_follow_the_listings() {
    let mut site = Site::with_previews("old");
    for (branches, expected, waiting) in [
        ("old", "", 0),
        ("old a", "a@1", 0),
        ("old a@2", "a@2", 0),
        ("old@2 a@2 b c", "a@2 b@1 c@1", 1),
        ("old@2 a@2 c", "a@2 c@1 old@2", 0),
        ("", "", 0),
        ("a@2", "a@2", 0),
    ] {
        site.list(Some(&listing(branches)));
        assert_eq!(site.previews(), expected, "{branches}");
        assert_eq!(site.source().status.previews.as_ref().unwrap().waiting.len(), waiting);
    }
}

#[test]
fn only_a_complete_listing_or_a_decision_removes_a_preview() {
    type Event = fn(&mut Site);
    let cases: [(Event, &str); 7] = [
        (|site| site.list(None), "a@1"),
        (|site| site.list(Some(&GitRefs::new())), "a@1"),
        (|site| site.cluster.now += Duration::from_secs(6 * 24 * 3600), "a@1"),
        (|site| site.cluster.now += Duration::from_secs(7 * 24 * 3600), ""),
        (|site| site.set(ADMIN, &previews(|own| own.branches.clear())).unwrap(), ""),
        (
            |site| {
                site.call(|store, context, changes| Ok(_ = remove(store, "app", context, changes)))
                    .unwrap()
            },
            "",
        ),
        (
            |site| {
                let name = site.only_preview().status.stack.clone();
                site.cluster
                    .commit(|store, context, changes| remove(store, &name, context, changes));
            },
            "",
        ),
    ];
    for (index, (event, expected)) in cases.into_iter().enumerate() {
        let mut site = Site::with_previews("");
        site.list(Some(&listing("a")));

        event(&mut site);
        site.list(Some(&listing("a")));
        assert_eq!(site.previews(), expected, "case {index}");
    }
}

#[test]
fn suspended_parent_starts_no_preview_and_still_removes_them() {
    let mut site = Site::with_previews("");
    site.list(Some(&listing("a")));
    let parent = site.source();
    site.cluster
        .commit(|_, context, changes| suspend(&parent, "restored".into(), context, changes));

    site.list(Some(&listing("b")));
    assert_eq!(site.previews(), "");
}

#[test]
fn removal_waits_for_a_node_that_is_down() {
    let mut site = Site::with_previews("");
    let mut absent = node(2);
    absent.description.protocol = PROTOCOL_VERSION;
    absent.status.set_state(NodeState::Down);
    site.cluster.put(absent);
    site.list(Some(&listing("a")));
    site.deploy_preview(|_| ()).unwrap();
    site.settle();
    let name = site.only_preview().status.stack.clone();
    for (number, volume) in [(1, format!("{name}_data")), (2, "app_data".to_owned())] {
        site.cluster.put(Volume::with_id(shoal_proto::VolumeId::from_bits(number), &volume));
    }

    site.list(Some(&listing("")));
    site.settle();
    site.list(None);
    let remains = site.only_preview().status.preview.clone().unwrap().remains.unwrap();
    assert_eq!(remains.node_ids, [NodeId::from_bits(2).to_string()]);
    assert!(site.cluster.store.stack_by_name(&name).is_none());
    assert!(site.cluster.store.volumes().all(|volume| volume.name == "app_data"));

    site.cluster.put(node(2));
    site.list(None);
    assert_eq!(site.cluster.store.git_sources().count(), 1);
}

#[test]
fn preview_gets_the_parents_credentials_and_limits_but_none_of_its_values() {
    let mut site = Site::with_previews("");
    let mut parent = with_variable("app", "DB_PASSWORD", "production-secret");
    parent.token = Some("token".to_owned());
    parent.set_secret_files.insert("key".to_owned(), b"key".to_vec());
    parent.override_file = Some("services: {}".to_owned());
    parent.add_grants =
        ["host", "secret=db", "constraint=node.role==worker"].map(Into::into).into();
    parent.set_preview_variables.insert("ORIGIN".into(), "${SHOAL_PREVIEW_URL}/x".into());
    site.set(ADMIN, &parent).unwrap();
    site.list(Some(&listing("a")));

    let child = site.only_preview();
    let host = &child.status.preview.as_ref().unwrap().host;
    let expected = v1::GitSecrets {
        token: "token".to_owned(),
        webhook_secret: child.secrets.webhook_secret.clone(),
        variables: [("ORIGIN".to_owned(), format!("https://{host}/x"))].into(),
        ..Default::default()
    };
    assert_eq!(child.secrets, expected);
    assert_eq!(
        child.status.grants.join(" "),
        format!("constraint=node.role==worker domain={host} domain=*-{host} quota-tasks=100")
    );
    let grant = SetGitSourceRequest {
        stack: child.status.stack.clone(),
        add_grants: vec!["host".to_owned()],
        ..Default::default()
    };
    assert!(matches!(site.set(ADMIN, &grant), Err(SourceError::Preview { .. })));
}

#[test]
fn settings_that_would_expose_production_are_refused() {
    let mut site = Site::new().running(&app("1"));
    site.set(ADMIN, &with_variable("app", "DB_PASSWORD", "production-secret")).unwrap();
    site.set(ADMIN, &with_variable("staging", "DB_URL", "pg://u:production-secret@db")).unwrap();
    site.cluster.put(crate::testing::stack(9, "staging"));
    let inherit = |name: &str| {
        previews(|own| (own.data, own.inherit) = ("staging".to_owned(), vec![name.to_owned()]))
    };
    let set_preview_variables = [("OTHER".to_owned(), "production-secret".to_owned())].into();
    let access =
        Access { role: v1::UserRole::Deployer.into(), stacks: vec!["*".into()], grants: vec![] };

    for (access, request, expected) in [
        (Some(&access), previews(|_| ()), "needs the admin role"),
        (None, previews(|own| own.data = "app".into()), "could read it"),
        (None, previews(|own| own.data = "stagin".into()), "no such stack"),
        (None, previews(|own| own.domain.clear()), "--preview-domain"),
        (None, previews(|own| own.branches = vec!["a b".into()]), "invalid branches"),
        (None, inherit("DB_URL"), "app has the same secret"),
        (None, inherit("DB_PASSWORD"), "no such variable"),
        (
            None,
            SetGitSourceRequest { set_preview_variables, ..previews(|_| ()) },
            "the same secret",
        ),
    ] {
        let error = site.set(Caller { name: "ann", access }, &request).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn previews_of_a_followed_stack_may_have_its_data_and_not_that_of_its_follower() {
    let mut site = Site::new().running(&app("1"));
    let follow = Some(v1::GitFollowSettings { stack: "app".to_owned(), rebuild: Vec::new() });
    let shop = with_variable("shop", "DB_PASSWORD", "production-secret");
    site.set(ADMIN, &SetGitSourceRequest { follow, ..shop }).unwrap();
    site.cluster.put(crate::testing::stack(9, "shop"));
    let set_preview_variables = [("PASSWORD".to_owned(), "production-secret".to_owned())].into();

    assert!(site.set(ADMIN, &previews(|own| own.data = "shop".into())).is_err());
    let shared = SetGitSourceRequest { set_preview_variables, ..previews(|_| ()) };
    assert!(site.set(ADMIN, &shared).is_err());
    site.set(ADMIN, &previews(|own| own.data = "app".into())).unwrap();
}

#[test]
fn new_preview_fails_while_its_data_stack_is_gone() {
    let mut site = Site::with_previews("");
    let with_data = previews(|own| own.data = "staging".into());
    let staging = crate::testing::stack(9, "staging");
    site.cluster.put(staging.clone());
    site.set(ADMIN, &with_data).unwrap();
    site.cluster.delete(crate::store::Key::Stack(staging.id));
    let check = |site: &mut Site| {
        site.list(Some(&listing("a")));
        let child = site.only_preview();
        let preview = child.status.preview.as_ref().unwrap();
        let checked = branches::check_data(&site.cluster.store, &child.status.stack, preview);
        checked.map(|()| (preview.data.clone(), child.status.generation))
    };
    assert!(check(&mut site).unwrap_err().to_string().contains("app --preview-data STACK"));

    let failed = site.only_preview().status.generation;
    site.cluster.put(crate::testing::stack(10, "staging"));
    assert!(check(&mut site).is_err(), "a new stack of that name may have other data");
    site.set(ADMIN, &with_data).unwrap();
    assert_eq!(check(&mut site).unwrap(), ("staging".to_owned(), failed + 1));
}

#[test]
fn deployed_preview_keeps_waiting_once_its_data_stack_is_gone() {
    let staging = crate::testing::stack(9, "staging");
    let removing = crate::store::Stack { removing: true, ..staging.clone() };
    for (case, successor, waits) in [
        ("unchanged", Some(staging.clone()), false),
        ("removed", None, true),
        ("being removed", Some(removing), true),
        ("another stack of that name", Some(crate::testing::stack(10, "staging")), true),
    ] {
        let mut site = Site::with_previews("");
        site.cluster.put(staging.clone());
        site.set(ADMIN, &previews(|own| own.data = "staging".into())).unwrap();
        site.list(Some(&listing("a")));
        let name = site.only_preview().status.stack.clone();
        site.deploy_preview(|spec| mount_volume(spec, &format!("{name}_data"), false)).unwrap();

        let cluster = &mut site.cluster;
        cluster.delete(crate::store::Key::Stack(staging.id));
        if let Some(stack) = successor {
            cluster.put(stack);
        }
        let stack = Arc::clone(cluster.store.stack_by_name(&name).unwrap());
        let filled =
            cluster.with(|store, context| stack_clone::fill_preview(store, &stack, context));
        cluster.apply(filled.into_vec());

        let origin = cluster.store.stack_by_name(&name).unwrap().spec.clone_origin.clone();
        let state = origin.unwrap().preview.unwrap();
        assert_eq!(state.awaits_data, waits, "{case}");
        assert_eq!(state.copy_error.contains("stack staging was removed"), waits, "{case}");
    }
}

#[test]
fn branch_gets_its_own_routes_and_volumes_and_raises_no_alert() {
    let mut site = Site::with_previews("");
    site.list(Some(&listing("a")));
    let child = site.only_preview();
    let (name, host) = (&child.status.stack, &child.status.preview.as_ref().unwrap().host);

    let bind = Mount {
        source: "/etc".into(),
        target: "/x".into(),
        r#type: MountType::Bind.into(),
        ..Default::default()
    };
    let denied = site.clone().deploy_preview(|spec| container(spec, "web").mounts.push(bind));
    assert!(denied.unwrap_err().to_string().contains("bind=/etc"));

    let deployed = site.deploy_preview(|spec| {
        mount_volume(spec, "app_data", true);
        container(spec, "web").image = "web:broken".to_owned();
        let web = declared(spec, "web");
        web.labels.insert("shoal.clone.publish".to_owned(), name.clone());
        web.labels.insert("shoal.clone.outbound".to_owned(), name.clone());
        web.ports.push(PortSpec { target_port: 80, ..PortSpec::default() });
        let route = HttpRoute {
            host: "shop.test".into(),
            path: "/".into(),
            port: 80,
            ..Default::default()
        };
        web.routes.push(route);
    });
    deployed.unwrap();

    let web = Arc::clone(site.cluster.store.service_by_name(&format!("{name}_web")).unwrap());
    let route = &web.spec.routes[0];
    assert_eq!((&route.host, route.tls()), (host, RouteTls::Internal));
    assert!(web.spec.task().container().labels.contains_key(CLONE_OFFLINE_LABEL));
    assert_eq!(route.headers["x-robots-tag"], "noindex");
    assert!(web.spec.ports.is_empty() && web.spec.task().priority < 0);
    assert_eq!(web.spec.task().container().mounts[0].source, format!("{name}_data"));
    site.settle();
    assert_eq!(site.announced(), [""; 0]);
}

#[test]
fn tasks_wait_for_a_copy_of_the_data_that_only_staging_uses() {
    for (external, expected) in [(false, 1), (true, 0)] {
        let mut site = Site::new();
        let mut host = node(1);
        host.description.protocol = PROTOCOL_VERSION;
        let copy = v1::VolumeCopy { copy_id: "copy".to_owned(), ..Default::default() };
        host.description.volumes.insert("staging_data".to_owned(), copy);
        site.cluster.put(host);
        site.set(ADMIN, &with_variable("staging", "A", "1")).unwrap();
        site.step_of("staging", Some(Ok("0")), Job::Available);
        let mut staging = stack_spec("staging", &["web"]);
        mount_volume(&mut staging, "staging_data", external);
        site.submit(site.request(&staging)).unwrap();
        site.settle();
        let mut record = Volume::clone(site.cluster.store.volume_by_name("staging_data").unwrap());
        record.state = v1::VolumeState::Ready;
        site.cluster.put(record);

        site.set(ADMIN, &previews(|own| own.data = "staging".into())).unwrap();
        site.list(Some(&listing("")));
        site.list(Some(&listing("a")));
        let name = site.only_preview().status.stack.clone();
        site.deploy_preview(|spec| mount_volume(spec, &format!("{name}_data"), false)).unwrap();
        let cluster = &mut site.cluster;
        let pass =
            cluster.with(|store, context| Control::new(store).run(store, Duration::ZERO, context));
        cluster.apply(pass.changes);
        let tasks = cluster.store.tasks().filter(|task| task.service_name.starts_with(&name));
        assert_eq!(Vec::from_iter(tasks.map(|task| task.node)), [None]);

        // An obstacle is written once, and ends with its cause.
        let ready = Volume::clone(cluster.store.volume_by_name("staging_data").unwrap());
        cluster.put(Volume { state: v1::VolumeState::Adopting, ..ready.clone() });
        for is_written in [true, false].into_iter().filter(|_| !external) {
            let stack = Arc::clone(cluster.store.stack_by_name(&name).unwrap());
            let failed =
                cluster.with(|store, context| stack_clone::fill_preview(store, &stack, context));
            assert_eq!(!failed.is_empty(), is_written);
            cluster.apply(failed.into_vec());
            assert!(cluster.store.stack_by_name(&name).unwrap().awaited_original().is_some());
        }
        cluster.put(ready);

        let stack = Arc::clone(cluster.store.stack_by_name(&name).unwrap());
        let filled =
            cluster.with(|store, context| stack_clone::fill_preview(store, &stack, context));
        cluster.apply(filled.into_vec());
        assert_eq!(cluster.store.stack_by_name(&name).unwrap().awaited_original(), None);
        assert_eq!(cluster.store.busy_volumes().count(), expected, "external: {external}");
    }
}
