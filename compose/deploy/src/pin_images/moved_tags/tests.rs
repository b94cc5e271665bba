//! Tests of the choice between a service's deployed image and the new image of its tag.

use shoal_lock::Mutex;
use shoal_proto::v1::{ClusterVolume, ResolveImageResponse, VolumeState, VolumeUser};

use super::*;
use crate::tests::MemoryProject;

/// A deploy after `app:1` has moved. The stack's service `a` runs the old image.
struct Case {
    policy: ResolvePolicy,
    has_own_images: bool,
    deployed_origin: ImageOrigin,
    found_origin: ImageOrigin,
    earlier: Option<EarlierImage>,
    /// If set, the stack was removed and has left this volume.
    left: Option<ClusterVolume>,
}

impl Case {
    fn with_volumes(paths: &[&str]) -> Self {
        let volumes = paths.iter().map(|path| (*path).to_owned()).collect();
        Self {
            policy: ResolvePolicy::Auto,
            has_own_images: true,
            deployed_origin: ImageOrigin::Registry,
            found_origin: ImageOrigin::Registry,
            earlier: Some(EarlierImage { volumes, ..EarlierImage::default() }),
            left: None,
        }
    }

    /// Deploys `services`, each a name and its keys. Returns their digests, and the notices and
    /// private pulls.
    fn deploy(&self, services: &[(&str, &str)]) -> (Vec<String>, Vec<String>) {
        let mut text = "volumes: {data: {}}\nservices:\n".to_owned();
        for (name, keys) in services {
            text += &format!("  {name}: {{image: 'app:1', {keys}}}\n");
        }
        let mut stack = crate::load(&MemoryProject::new(&text), None).unwrap();

        let mut old = ServiceSpec { name: "shop_a".to_owned(), ..ServiceSpec::default() };
        let task = old.task.get_or_insert_default();
        task.container.get_or_insert_default().image = "app:1@old".to_owned();
        task.set_image_origin(self.deployed_origin);
        let deployed = BTreeMap::from_iter(self.left.is_none().then(|| (old.name.clone(), old)));

        let pulled_once = stack.services_with_pull_policy("missing").into_iter();
        let comparison = self.earlier.clone().map(|earlier| ("app:1@old".to_owned(), earlier));
        let rules = Rules {
            policy: self.policy,
            has_own_images: self.has_own_images,
            pulled_once: pulled_once.map(|name| format!("shop_{name}")).collect(),
            deployed: &deployed,
            former: former_images::of_stack(&stack, self.left.as_slice()),
            comparisons: comparison.into_iter().collect(),
            platforms: BTreeSet::from([Platform::new("linux", "amd64", None)]),
        };
        let now = ResolveImageResponse {
            digest: "new".to_owned(),
            origin: self.found_origin.into(),
            ..ResolveImageResponse::default()
        };

        let notices = Mutex::new(Vec::new());
        let specs = stack.spec.services.iter_mut().filter_map(|service| service.spec.as_mut());
        let targets = specs.map(|spec| rules.target(spec)).collect();
        let found = Found::from([("app:1".to_owned(), now)]);
        let private =
            rules.pin(targets, &found, &|event: Event| notices.lock().push(event.to_string()));
        notices
            .lock()
            .extend(private.iter().map(|task| format!("pull {}", task.container().image)));

        let specs = stack.spec.services.iter().filter_map(|service| service.spec.as_ref());
        let digests = specs.map(|spec| spec.task().container().image.replace("app:1@", ""));
        (digests.collect(), notices.lock().clone())
    }

    fn digest(&self, keys: &str) -> String {
        self.deploy(&[("a", keys)]).0.remove(0)
    }
}

#[test]
fn image_stays_if_it_has_data_in_a_volume_however_the_deploy_arrives() {
    let job = "deploy: {mode: replicated-job}";
    for (volume, keys, expected) in [
        (None, "", "new"),
        (None, "volumes: ['data:/data']", "new"),
        (None, "pull_policy: missing", "old"),
        (None, "pull_policy: if_not_present", "old"),
        (None, "x-shoal-image-update: notify", "old"),
        (Some("/data"), "", "old"),
        (Some("/data"), "volumes: ['data:/data']", "old"),
        (Some("/data"), "volumes: ['/srv/db:/data']", "old"),
        (Some("/data"), "volumes: ['data:/data'], pull_policy: always", "new"),
        (Some("/data"), "volumes: ['data:/data:ro']", "new"),
        (Some("/data"), "tmpfs: [/data]", "new"),
        (Some("/data"), job, "new"),
        (Some("/data/db"), &format!("{job}, volumes: ['data:/data']"), "old"),
        (Some("/tmp"), "", "new"),
    ] {
        for has_own_images in [true, false] {
            let case = Case { has_own_images, ..Case::with_volumes(volume.as_slice()) };
            assert_eq!(case.digest(keys), expected, "VOLUME {volume:?} with {keys}");
        }
    }
}

#[test]
fn explicit_policy_overrides_the_data() {
    for (policy, volumes, keys, expected) in [
        (ResolvePolicy::Always, &["/data"][..], "pull_policy: missing", "new"),
        (ResolvePolicy::Changed, &[], "", "old"),
        (ResolvePolicy::Changed, &["/data"], "pull_policy: always", "new"),
        (ResolvePolicy::Never, &[], "pull_policy: always", "old"),
    ] {
        let case = Case { policy, ..Case::with_volumes(volumes) };
        assert_eq!(case.digest(keys), expected, "{policy:?} with {keys}");
    }
}

#[test]
fn unreadable_image_stays() {
    assert_eq!(Case { earlier: None, ..Case::with_volumes(&[]) }.digest(""), "old");
}

#[test]
fn renamed_service_and_new_job_run_the_image_that_has_the_data() {
    let services =
        [("renamed", "volumes: ['data:/data']"), ("job", "deploy: {mode: replicated-job}")];
    let (digests, notices) = Case::with_volumes(&["/data"]).deploy(&services);
    assert_eq!(digests, ["old", "old"]);
    assert_eq!(notices.len(), 1, "{notices:?}");
    assert!(notices[0].contains("--resolve-image always"), "{notices:?}");

    assert_eq!(Case::with_volumes(&[]).deploy(&services), (vec!["new".to_owned(); 2], Vec::new()));
}

#[test]
fn local_image_replaces_the_deployed_one_only_for_its_user() {
    for deployed_origin in [ImageOrigin::Local, ImageOrigin::Registry] {
        for (has_own_images, expected) in [(true, "new"), (false, "old")] {
            let found_origin = ImageOrigin::Local;
            let with_data = Case::with_volumes(&["/data"]);
            let case = Case { has_own_images, deployed_origin, found_origin, ..with_data };
            assert_eq!(case.digest(""), expected, "from {deployed_origin:?}");
        }
    }
}

#[test]
fn change_for_another_platform_replaces_nothing() {
    for (changed, keys, expected) in [
        ("arm64", "", "old"),
        ("arm64", "pull_policy: always", "old"),
        ("arm64", "platform: linux/arm64", "new"),
        ("amd64", "", "new"),
    ] {
        let changed_platforms = vec![Platform::new("linux", changed, None).into()];
        let earlier = EarlierImage { are_indexes: true, changed_platforms, volumes: Vec::new() };
        let case = Case { earlier: Some(earlier), ..Case::with_volumes(&[]) };
        assert_eq!(case.deploy(&[("a", keys)]), (vec![expected.to_owned()], Vec::new()), "{keys}");
    }
}

/// Returns the record of the volume `data` after the removal of the service `a`.
fn left_volume() -> ClusterVolume {
    let user = VolumeUser {
        service: "shop_a".to_owned(),
        former: true,
        image: "app:1@old".to_owned(),
        ..VolumeUser::default()
    };
    ClusterVolume {
        source: "shop_data".to_owned(),
        state: VolumeState::Ready.into(),
        users: vec![user],
        ..ClusterVolume::default()
    }
}

#[test]
fn image_stays_through_a_removal_for_as_long_as_its_data() {
    type Edit = fn(&mut ClusterVolume);
    let mount = "volumes: ['data:/data']";
    let cases: [(&str, &str, Edit, &str); 10] = [
        ("a", mount, |_| {}, "old"),
        ("a", mount, |record| record.users[0].service = "other_db".to_owned(), "old"),
        ("a", "", |record| record.source = "anonymous".to_owned(), "old"),
        ("renamed", mount, |_| {}, "old"),
        ("other", "", |_| {}, "new"),
        ("a", "volumes: ['data:/data'], pull_policy: always", |_| {}, "new"),
        ("a", mount, |record| record.empty = true, "old"),
        ("a", mount, |record| record.set_state(VolumeState::Removed), "new"),
        ("a", mount, |record| record.users[0].image = "app:0@old".to_owned(), "new"),
        ("a", mount, |record| record.users[0].image.clear(), "new"),
    ];
    for (index, (name, keys, edit, expected)) in cases.into_iter().enumerate() {
        let mut record = left_volume();
        edit(&mut record);
        let case = Case { left: Some(record), ..Case::with_volumes(&["/data"]) };
        assert_eq!(case.deploy(&[(name, keys)]).0, [expected], "case {index}");
    }

    let services = [("a", mount), ("job", "deploy: {mode: replicated-job}")];
    for (policy, volumes, expected) in [
        (ResolvePolicy::Auto, &["/data"][..], "old"),
        (ResolvePolicy::Auto, &[], "new"),
        (ResolvePolicy::Changed, &["/data"], "old"),
        (ResolvePolicy::Always, &["/data"], "new"),
    ] {
        let case = Case { policy, left: Some(left_volume()), ..Case::with_volumes(volumes) };
        assert_eq!(case.deploy(&services).0, [expected; 2], "{policy:?} with {volumes:?}");
    }
}

#[test]
fn records_of_other_stacks_matter_only_to_a_new_writer_of_their_data() {
    for (volume, mount, is_deployed, expected) in [
        ("{name: pgdata}", "data:/data", false, true),
        ("{external: true}", "data:/data", false, true),
        ("{}", "/srv/db:/data", false, true),
        ("{}", "data:/data", false, false),
        ("{name: pgdata}", "data:/data:ro", false, false),
        ("{name: pgdata}", "data:/data", true, false),
    ] {
        let service = format!("{{image: app, volumes: ['{mount}']}}");
        let text = format!("volumes: {{data: {volume}}}\nservices: {{a: {service}}}\n");
        let stack = crate::load(&MemoryProject::new(&text), None).unwrap();
        let own = is_deployed.then(|| ("shop_a".to_owned(), ServiceSpec::default()));
        let found = former_images::may_reuse_other_data(&stack, &BTreeMap::from_iter(own));
        assert_eq!(found, expected, "{volume} at {mount}");
    }
}

#[test]
fn private_image_of_a_removed_service_is_pulled_again() {
    let mut record = left_volume();
    record.users[0].private_image = true;
    let private = ImageOrigin::Private;
    for (left, is_pulled) in [(Some(record), true), (None, false)] {
        let with_data = Case::with_volumes(&["/data"]);
        let case = Case { left, deployed_origin: private, found_origin: private, ..with_data };
        let (digests, notices) = case.deploy(&[("a", "volumes: ['data:/data']")]);
        assert_eq!(digests, ["old"]);
        assert_eq!(notices.contains(&"pull app:1@old".to_owned()), is_pulled, "{notices:?}");
    }
}
