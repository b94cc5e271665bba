//! Tests of the choice between mounting and copying project paths.

use shoal_proto::v1::{VolumeState, VolumeUser};

use super::*;
use crate::tests::MemoryProject;

static NO_SERVICES: BTreeMap<String, ServiceSpec> = BTreeMap::new();

pub(super) fn cluster() -> Cluster<'static> {
    let project_node = Some(LocalNode { id: "id1".to_owned(), name: "n1".to_owned() });
    Cluster {
        project_node,
        is_single_node: false,
        deployed: &NO_SERVICES,
        volumes: Vec::new(),
        previous: &[],
        relocates: false,
        nodes: &[],
        protocol: shoal_proto::PROTOCOL_VERSION,
    }
}

/// Delivers a stack with one service per `(deploy settings, mounts)`.
fn run(
    cluster: &Cluster<'_>,
    services: &[(&str, &str)],
) -> Result<(Vec<ServiceSpec>, Vec<Event>), DeployError> {
    let mut text = "volumes: {data: {}}\nservices:\n".to_owned();
    for (number, (deploy, mounts)) in services.iter().enumerate() {
        text += &format!("  s{number}: {{image: i, deploy: {{{deploy}}}, volumes: [{mounts}]}}\n");
    }
    let mut source = MemoryProject::new(&text);
    source.files.extend([("/shop/dir/file", ""), ("/shop/file", ""), ("/shop/db", "modified")]);
    let mut stack = crate::load(&source, None).unwrap();
    let notices = deliver(&source, &mut stack, cluster)?.notices;
    Ok((stack.spec.services.into_iter().filter_map(|service| service.spec).collect(), notices))
}

fn outcomes(cluster: &Cluster<'_>, services: &[(&str, &str)]) -> Vec<&'static str> {
    let outcome = |container: &ContainerSpec| match container.mounts.first() {
        None => "copied",
        Some(mount) if mount.node_id.is_empty() => "any node",
        Some(_) => "pinned",
    };
    run(cluster, services).unwrap().0.iter().filter_map(container_of).map(outcome).collect()
}

#[test]
fn path_is_copied_only_if_no_writes_are_expected() {
    for (deploy, source, options, expected) in [
        ("", "file", "", "pinned"),
        ("", "file", "read_only: true", "copied"),
        ("", "file", "x-shoal-disposable: true", "copied"),
        ("", "dir", "read_only: true", "copied"),
        ("", "dir", "read_only: true, x-shoal-live: true", "pinned"),
        ("", "dir", "x-shoal-shared: true", "any node"),
        ("", "dir", "x-shoal-disposable: true", "any node"),
        ("replicas: 2", "dir", "", "pinned"),
        ("replicas: 2", "file", "", "copied"),
        ("replicas: 2", "file", "x-shoal-live: true", "pinned"),
        ("replicas: 2", "file", "x-shoal-replicas: shared", "pinned"),
        ("mode: global", "file", "", "copied"),
        ("mode: global", "dir", "", "any node"),
    ] {
        let mount = format!("{{type: bind, source: ./{source}, target: /t, {options}}}");
        assert_eq!(outcomes(&cluster(), &[(deploy, &mount)]), [expected], "{deploy} {mount}");
    }
}

#[test]
fn readers_of_a_written_file_are_pinned_with_the_writer() {
    let services = [("", "./dir/file:/f"), ("replicas: 2", "./dir/file:/f"), ("", "./dir:/d:ro")];
    assert_eq!(outcomes(&cluster(), &services), ["pinned"; 3]);
}

#[test]
fn modified_file_never_becomes_a_copy() {
    let record = |name: &str, node: &str| ClusterVolume {
        name: name.to_owned(),
        node_id: node.to_owned(),
        ..ClusterVolume::default()
    };
    let services = [("replicas: 2", "./file:/f"), ("replicas: 2", "./db:/f")];
    let mut cluster = cluster();
    cluster.volumes = vec![record("/shop/file", "id1"), record("/shop/db", "id1")];
    assert_eq!(outcomes(&cluster, &services), ["copied", "pinned"]);

    let (service, target) = ("shop_s0".to_owned(), "/f".to_owned());
    let users = vec![VolumeUser { service, target, ..VolumeUser::default() }];
    cluster.volumes = vec![ClusterVolume { users, ..record("/other/file", "id2") }];
    assert_eq!(outcomes(&cluster, &services), ["pinned", "copied"]);
}

/// Returns `SOURCE:SUBPATH` of each service's mount.
fn sources(cluster: &Cluster<'_>, mounts: &[&str]) -> Vec<String> {
    let services: Vec<_> = mounts.iter().map(|mount| ("", *mount)).collect();
    let specs = run(cluster, &services).unwrap().0;
    let mounts = specs.iter().filter_map(container_of).flat_map(|container| &container.mounts);
    mounts.map(|mount| format!("{}:{}", mount.source, mount.subpath)).collect()
}

#[test]
fn writable_paths_from_another_host_become_volumes() {
    let remote = Cluster { project_node: None, ..cluster() };
    assert_eq!(
        sources(&remote, &["./file:/f", "./dir/file:/f:ro", "./dir:/d"]),
        ["shop_project-file:file", "shop_project-dir:file", "shop_project-dir:"]
    );
    assert_eq!(outcomes(&remote, &[("", "./file:/f:ro")]), ["copied"]);
}

#[test]
fn read_only_directory_shares_a_volume_with_the_writable_paths_in_it() {
    let mounts = ["./dir/uploads:/u", "./dir:/d:ro", "./dir/file:/f"];
    let expected = ["shop_project-dir:uploads", "shop_project-dir:", "shop_project-dir:file"];
    let remote = Cluster { project_node: None, ..cluster() };
    assert_eq!(sources(&remote, &mounts), expected);

    let volumes = |name: &str| {
        let state = VolumeState::Ready.into();
        vec![ClusterVolume { name: name.to_owned(), state, ..ClusterVolume::default() }]
    };
    let node = Cluster { volumes: volumes("shop_project-dir"), ..cluster() };
    assert_eq!(sources(&node, &mounts), expected);
    let single = Cluster { is_single_node: true, ..node };
    assert_eq!(sources(&single, &mounts), expected);

    let remote = Cluster { volumes: volumes("shop_project-dir"), ..remote };
    assert_eq!(sources(&remote, &mounts[..1]), &expected[..1], "data stays without the reader");
}

#[test]
fn existing_data_is_used_wherever_the_project_is_deployed_from() {
    let (service, target) = ("shop_s0".to_owned(), "/d".to_owned());
    let record = |name: &str| ClusterVolume {
        name: name.to_owned(),
        state: VolumeState::Ready.into(),
        users: vec![VolumeUser {
            service: service.clone(),
            target: target.clone(),
            former: true,
            ..VolumeUser::default()
        }],
        ..ClusterVolume::default()
    };
    let remote =
        Cluster { project_node: None, volumes: vec![record("/srv/shop/dir")], ..cluster() };
    assert_eq!(
        sources(&remote, &["./dir:/d", "./dir/file:/f"]),
        ["/srv/shop/dir:", "/srv/shop/dir/file:"]
    );
    assert_eq!(sources(&remote, &["./dir:/moved"]), ["/srv/shop/dir:"]);
    assert!(run(&remote, &[("", "./dir:/d"), ("", ".:/all")]).is_err(), "must not hide ./dir");
    assert_eq!(
        sources(&Cluster { relocates: true, ..remote }, &["./dir:/d"]),
        ["shop_project-dir:"]
    );

    let local = Cluster { volumes: vec![record("shop_project-dir")], ..cluster() };
    assert_eq!(sources(&local, &["./dir/file:/f"]), ["shop_project-dir:file"]);
}

#[test]
fn path_that_an_export_omits_must_be_in_the_cluster() {
    let kept = ClusterVolume {
        name: "shop_project-dir".to_owned(),
        state: VolumeState::Ready.into(),
        ..ClusterVolume::default()
    };
    // An omitted directory can still have an exported file, such as an env file.
    for (mount, file, has_volume, is_refused) in [
        ("./dir:/d", "/shop/other", false, true),
        ("./dir:/d", "/shop/dir/app.env", false, true),
        ("./dir:/d:ro", "/shop/other", false, true),
        ("./dir:/d:ro", "/shop/dir/app.env", false, true),
        ("./dir:/d", "/shop/other", true, false),
        ("./new:/d", "/shop/other", false, false),
    ] {
        let compose = format!("services: {{s: {{image: i, volumes: ['{mount}']}}}}");
        let mut source = MemoryProject::new(&compose);
        source.files.insert(file, "");
        source.omitted = Some("/shop/dir");
        let mut stack = crate::load(&source, None).unwrap();

        let volumes = Vec::from_iter(has_volume.then(|| kept.clone()));
        let remote = Cluster { project_node: None, volumes, ..cluster() };
        let error = deliver(&source, &mut stack, &remote).err().map(|error| error.to_string());
        let message = error.unwrap_or_default();
        assert_eq!(message.contains("the export omits"), is_refused, "{mount} {file}: {message}");
    }
}

#[test]
fn copied_path_that_has_vanished_stops_the_deploy() {
    for (digest, is_refused) in
        [("abc".to_owned(), true), (tree_digest(&plan::empty_directory()), false)]
    {
        let path = "conf".to_owned();
        let previous = [SourceMount { path, digest, read_only: true, ..SourceMount::default() }];
        let result = run(&Cluster { previous: &previous, ..cluster() }, &[("", "./conf:/conf:ro")]);
        let message = result.err().map(|error| error.to_string()).unwrap_or_default();
        assert_eq!(message.contains("/shop/conf no longer exists"), is_refused, "{message}");
    }
}

#[test]
fn summary_has_one_line_per_kind() {
    let web = ("replicas: 2", "./file:/f, ./db:/db:ro");
    let db = ("", "./dir:/d, data:/v, /srv/db:/s, /etc/localtime:/etc/localtime");
    let (_, notices) = run(&cluster(), &[web, web, db]).unwrap();
    let lines: Vec<String> = notices.iter().map(Event::to_string).collect();
    assert_eq!(lines.len(), 3, "{lines:#?}");
    assert_eq!(lines[0], "Pinned to node n1: /shop/dir is writable (shop_s2)");
    assert!(lines[1].ends_with(": /srv/db (shop_s2), shop_data (shop_s2)"), "{lines:#?}");
    assert_eq!(
        lines[2],
        "Copied to the nodes: /shop/db (shop_s0, shop_s1), /shop/file (shop_s0, shop_s1)"
    );
    assert!(run(&Cluster { is_single_node: true, ..cluster() }, &[web, db]).unwrap().1.is_empty());
}

#[test]
fn data_in_use_is_left_behind_only_on_request() {
    let previous = [SourceMount {
        service: "shop_s0".to_owned(),
        target: "/t".to_owned(),
        path: "dir".to_owned(),
        host_path: "/shop/dir".to_owned(),
        node_id: "id1".to_owned(),
        ..SourceMount::default()
    }];
    let unused = ClusterVolume {
        name: "shop_project-dir".to_owned(),
        state: VolumeState::Ready.into(),
        ..ClusterVolume::default()
    };
    let node = Cluster { previous: &previous, volumes: vec![unused], ..cluster() };
    let (same, renamed) = ([("", "./dir:/t")], [("", "./other:/t")]);
    assert_eq!(outcomes(&node, &same), ["pinned"]);
    let inner = [SourceMount { path: "dir/file".to_owned(), ..previous[0].clone() }];
    let enclosed = Cluster { previous: &inner, volumes: node.volumes.clone(), ..cluster() };
    assert_eq!(outcomes(&enclosed, &[("", "./dir/file:/t"), ("", "./dir:/d:ro")]), ["pinned"; 2]);
    let laptop = Cluster { project_node: None, ..node };
    assert_eq!(outcomes(&laptop, &same), ["pinned"]);
    assert!(run(&laptop, &renamed).is_err());
    let relocating = Cluster { relocates: true, ..laptop };
    assert_eq!(outcomes(&relocating, &same), ["any node"]);
    assert_eq!(outcomes(&relocating, &renamed), ["any node"]);
}

#[test]
fn backup_policy_follows_a_project_path_to_its_data() {
    let holders = |cluster: &Cluster<'_>, path: &str| {
        let text = format!(
            "services: {{s: {{image: i, volumes: ['./dir:/d', \
             {{type: bind, source: {path}, target: /t, x-shoal-backup: false}}]}}}}"
        );
        let mut source = MemoryProject::new(&text);
        source.files.extend([("/shop/dir/file", "")]);
        let mut stack = crate::load(&source, None).unwrap();
        deliver(&source, &mut stack, cluster).ok()?;
        let volumes = stack.spec.volumes.into_iter().filter(|volume| volume.backup.is_some());
        Some(volumes.map(|volume| volume.name).collect::<Vec<_>>())
    };
    let remote = Cluster { project_node: None, ..cluster() };
    assert_eq!(holders(&cluster(), "./dir").unwrap(), ["/shop/dir"]);
    assert_eq!(holders(&remote, "./dir").unwrap(), ["shop_project-dir"]);
    assert_eq!(holders(&remote, "/srv/media").unwrap(), ["/srv/media"]);
    assert_eq!(holders(&remote, "./dir/file"), None, "must not exclude all of ./dir");
}

#[test]
fn backup_policy_can_name_the_volume_of_a_project_path() {
    let remote = Cluster { project_node: None, ..cluster() };
    for (cluster, expected) in [(cluster(), "/shop/dir"), (remote, "shop_project-dir")] {
        let mut source = MemoryProject::new(
            "services: {s: {image: i, volumes: ['./dir:/d']}}\n\
             volumes: {project-dir: {x-shoal-backup: {stop: true}}}",
        );
        source.files.extend([("/shop/dir/file", "")]);
        let mut stack = crate::load(&source, None).unwrap();
        assert!(deliver(&source, &mut stack, &cluster).is_ok());
        stack.spec.volumes.retain(|volume| volume.backup.is_some());
        assert_eq!(
            Vec::from_iter(stack.spec.volumes.iter().map(|volume| &*volume.name)),
            [expected]
        );
    }
}

/// Delivers `./dir`, whose one file has `text`, from another host. Returns what carries the files.
fn carrier(deploy: &str, mount: &str, text: &'static str) -> &'static str {
    let compose =
        format!("services: {{s: {{image: i, deploy: {{{deploy}}}, volumes: ['{mount}']}}}}");
    let mut source = MemoryProject::new(&compose);
    source.files.insert("/shop/dir/file", text);
    let mut stack = crate::load(&source, None).unwrap();
    let remote = Cluster { project_node: None, ..cluster() };
    if deliver(&source, &mut stack, &remote).is_err() {
        return "error";
    }

    let service = stack.spec.services[0].spec.as_ref().unwrap();
    match service.task().container().payloads.first() {
        None => "nothing",
        Some(used) if used.image.is_empty() => "payload",
        Some(_) => "image",
    }
}

#[test]
fn image_carries_what_a_payload_cannot() {
    let large: &'static str = "x".repeat(crate::MAX_TREE_SIZE + 1).leak();
    for (deploy, mount, text, expected) in [
        ("", "./dir:/d", "small", "payload"),
        ("", "./dir:/d", large, "image"),
        ("", "./dir:/d", "-> other", "image"),
        ("", "./dir:/d:ro", "small", "payload"),
        ("", "./dir:/d:ro", large, "image"),
        ("replicas: 2", "./dir/file:/f", large, "image"),
        ("mode: global", "./dir:/d", "small", "payload"),
        ("mode: global", "./dir:/d", large, "image"),
        ("mode: global", "./dir/file:/f:ro", large, "image"),
        ("mode: replicated-job", "./dir:/d", large, "image"),
    ] {
        assert_eq!(
            carrier(deploy, mount, text),
            expected,
            "{deploy} {mount} with {} bytes",
            text.len()
        );
    }
}
