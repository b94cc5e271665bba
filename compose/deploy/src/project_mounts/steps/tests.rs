//! Tests of which steps a deploy has.

use shoal_proto::v1::DeployStepKind::{
    DeleteVolume, FillVolume, ForgetPath, RecordChanges, RecordCommit, StoreFiles,
};
use shoal_proto::v1::{FileChoices, SourceMount, VolumeFiles, VolumeState};

use super::*;
use crate::MAX_TREE_SIZE;
use crate::project_mounts::changes::MountChanges;
use crate::project_mounts::tests::cluster;
use crate::project_mounts::{Cluster, resolve};
use crate::tests::MemoryProject;

const VOLUME: &str = "shop_project-dir";

/// The kind, the path and the volume of a step.
type Row<'a> = (DeployStepKind, &'a str, &'a str);

fn record(name: &str) -> ClusterVolume {
    ClusterVolume {
        name: name.to_owned(),
        node_id: "id1".to_owned(),
        state: VolumeState::Ready.into(),
        ..ClusterVolume::default()
    }
}

/// Returns a cluster that has the `volumes`, and is deployed to from another machine.
fn remote<'a>(volumes: &[&str], previous: &'a [SourceMount]) -> Cluster<'a> {
    let volumes = volumes.iter().copied().map(record).collect();
    Cluster { project_node: None, volumes, previous, ..cluster() }
}

fn on_node(volumes: &[&str]) -> Cluster<'static> {
    Cluster { volumes: volumes.iter().copied().map(record).collect(), ..cluster() }
}

/// Resolves a project in which the services `a` and `b` have the `mounts`, and `dir/file` has `text`.
fn resolved(cluster: &Cluster<'_>, mounts: &str, text: &'static str) -> (Stack, ResolvedMounts) {
    let service = format!("{{image: i, volumes: [{mounts}]}}");
    let mut source = MemoryProject::new(&format!("services: {{a: {service}, b: {service}}}"));
    let large: &str = "x".repeat(MAX_TREE_SIZE + 1).leak();
    source.files.extend([("/shop/dir/file", text), ("/shop/large/file", large)]);

    let mut stack = crate::load(&source, None).unwrap();
    let changes = MountChanges::default();
    let mounts = resolve(&source, &mut stack, cluster, &changes, &FileChoices::default()).unwrap();
    (stack, mounts)
}

#[track_caller]
fn assert_steps(steps: &[Step<'_>], expected: &[Row<'_>], case: &str) {
    let described = describe(steps, "/shop");
    let rows = described.iter().map(|step| (step.kind(), step.path.as_str(), step.volume.as_str()));
    assert_eq!(Vec::from_iter(rows), expected, "{case}");
}

fn services(steps: &[Step<'_>], stack: &Stack) -> Vec<String> {
    steps.iter().filter_map(|step| step.service(&stack.spec)).collect()
}

#[test]
fn deploy_has_a_step_for_each_write() {
    let cases: [(&str, Cluster<'_>, &str, &[Row<'_>]); 8] = [
        ("mounted path", on_node(&[]), "./dir:/d", &[]),
        ("copied path", remote(&[], &[]), "./dir:/d:ro", &[]),
        ("volume that starts empty", remote(&[], &[]), "./new:/d", &[]),
        ("new volume", remote(&[], &[]), "./dir:/d", &[(FillVolume, "dir", VOLUME)]),
        ("existing volume", remote(&[VOLUME], &[]), "./dir:/d", &[(RecordChanges, "dir", VOLUME)]),
        (
            "large path",
            remote(&[], &[]),
            "./dir:/d, ./large:/l:ro",
            &[(StoreFiles, "large", ""), (FillVolume, "dir", VOLUME)],
        ),
        ("deleted path", on_node(&["/shop/new"]), "./new:/d", &[(ForgetPath, "new", "")]),
        ("tracked path", on_node(&["/shop/dir"]), "./dir:/d", &[]),
    ];

    let state = GetDeployStateResponse::default();
    for (case, cluster, mounts, expected) in cases {
        let (stack, mounts) = resolved(&cluster, mounts, "one");
        assert_steps(&mounts.steps(&stack.spec, &state), expected, case);
    }
}

#[test]
fn existing_volume_has_a_step_only_for_changed_files_or_a_choice() {
    let previous = resolved(&remote(&[], &[]), "./dir:/d", "one").1.delivered;
    let cluster = remote(&[VOLUME], &previous);
    let keep = FileChoices { keep: vec!["file".to_owned()], ..FileChoices::default() };

    let state = GetDeployStateResponse::default();
    for (text, choices, has_step) in [
        ("one", FileChoices::default(), false),
        ("two", FileChoices::default(), true),
        ("one", keep, true),
    ] {
        let (stack, mut mounts) = resolved(&cluster, "./dir:/d", text);
        for merge in &mut mounts.merges.volumes {
            merge.request.choices = Some(choices.clone());
        }

        let steps = mounts.steps(&stack.spec, &state);
        let case = format!("{text} with {choices:?}");
        if has_step {
            assert_steps(&steps, &[(RecordChanges, "dir", VOLUME)], &case);
            assert_eq!(services(&steps, &stack), ["shop_a", "shop_b"], "{case}");
        } else {
            assert_steps(&steps, &[], &case);
        }
    }
}

#[test]
fn checkout_on_a_node_has_a_step_only_for_a_commit() {
    let previous = resolved(&on_node(&[]), "./dir:/d", "one").1.delivered;
    let (stack, mut mounts) = resolved(&remote(&[], &previous), "./dir:/d", "one");
    let state = GetDeployStateResponse::default();
    assert_steps(&mounts.steps(&stack.spec, &state), &[], "files of another machine");

    for on_host in &mut mounts.merges.on_hosts {
        on_host.files = Some(VolumeFiles::default());
    }
    let steps = mounts.steps(&stack.spec, &state);
    assert_steps(&steps, &[(RecordCommit, "dir", "")], "files of a commit");
    assert_eq!(services(&steps, &stack), ["shop_a", "shop_b"]);
}

#[test]
fn expired_volume_is_deleted_last_unless_the_spec_returns_to_it() {
    let (stack, mounts) = resolved(&remote(&[], &[]), "./dir:/d", "one");
    let state = GetDeployStateResponse {
        volumes: ["shop_expired", "shop_other", VOLUME].map(record).into(),
        expired_volumes: ["shop_expired", VOLUME].map(str::to_owned).into(),
        ..GetDeployStateResponse::default()
    };

    let expected = [(FillVolume, "dir", VOLUME), (DeleteVolume, "", "shop_expired")];
    assert_steps(&mounts.steps(&stack.spec, &state), &expected, "expired volumes");
}
