//! Another stack's use of an image takes its tag from the owner only if it follows that tag.

use super::*;
use crate::store::{Meta, RevisionKind, StackRevision, StackRevisionId};

/// Deploys the stack `shop` with `image`, whose digest its files may have fixed.
fn deploy_shop(cluster: &mut Cluster, image: &str, is_fixed: bool, follows: bool) {
    let mut snapshot = stack_spec("shop", &["web"]);
    container(&mut snapshot, "web").image = image.to_owned();
    if follows {
        let update = declared(&mut snapshot, "web").image_update.get_or_insert_default();
        update.set_mode(v1::ImageUpdateMode::Auto);
    }
    deploy_as_admin(cluster, snapshot.clone());

    let fixed_images = Vec::from_iter(is_fixed.then(|| image.to_owned()));
    cluster.put(StackRevision {
        earlier_completions: Default::default(),
        id: StackRevisionId { stack: cluster.store.stack_by_name("shop").unwrap().id, number: 1 },
        meta: Meta::default(),
        snapshot,
        undeclared: Vec::new(),
        source: Some(v1::StackSource { fixed_images, ..Default::default() }),
        author: None,
        edits: v1::StackEdits::default(),
        origin: String::new(),
        kind: RevisionKind::Deployed,
        description: String::new(),
    });
}

/// Returns what the refusal to write `tag` is about, or "ok".
fn refusal(cluster: &Cluster, tag: &str) -> String {
    match Policy::new(&cluster.store, &deployer(&[])).check_tag(tag) {
        Ok(()) => "ok".to_owned(),
        Err(Denied::Grant { subject, .. }) => subject,
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn reference_by_digest_leaves_the_tag_to_its_owner() {
    let refused =
        "the image name cluster/a-web, which service shop_web of stack shop uses by its tag,";
    for (case, image, is_fixed, follows, expected) in [
        ("the files have the digest", "cluster/a-web:1@sha256:1", true, false, "ok"),
        ("there is no tag", "cluster/a-web@sha256:1", false, false, "ok"),
        ("a deploy has resolved the tag", "cluster/a-web:1@sha256:1", false, false, refused),
        ("each node resolves the tag", "cluster/a-web", false, false, refused),
        ("image updates follow the tag", "cluster/a-web:1@sha256:1", true, true, refused),
    ] {
        let mut cluster = ownership::cluster_at(shoal_proto::PROTOCOL_VERSION);
        deploy_shop(&mut cluster, image, is_fixed, follows);
        assert_eq!(refusal(&cluster, "cluster/a-web:1"), expected, "{case}");
    }
}

#[test]
fn refusal_of_a_tag_gives_the_one_reason() {
    let mut cluster = Cluster::default();
    let mut spec = stack_spec("a", &["vpn"]);
    container(&mut spec, "vpn").image = "a-vpn:1".to_owned();
    container(&mut spec, "vpn").privileged = true;
    deploy_as_admin(&mut cluster, spec);

    for (name, reason) in [
        ("tools", "which is not STACK or STACK-* for a stack of yours"),
        ("a-vpn", "which service a_vpn uses with more access than you have"),
    ] {
        assert_eq!(refusal(&cluster, name), format!("the image name {name}, {reason},"));
    }
}

#[test]
fn nodes_do_not_adopt_the_tag_of_another_stacks_build() {
    let mut cluster = Cluster::default();
    let mut staging = stack_spec("staging", &["web"]);
    container(&mut staging, "web").image = "cluster/staging-web:1@sha256:2".to_owned();
    deploy_as_admin(&mut cluster, staging);

    for (image, fetched) in [
        ("ghcr.io/acme/app:1@sha256:1", "ghcr.io/acme/app:1@sha256:1"),
        ("cluster/staging-web:1@sha256:1", "cluster/staging-web@sha256:1"),
    ] {
        let mut spec = stack_spec("a", &["web"]);
        container(&mut spec, "web").image = image.to_owned();
        cluster.commit(|store, context, changes| {
            deploy_stack(store, spec, false, context, changes).unwrap();
            let grants = ["image=cluster/staging-web", "image=ghcr.io/acme/app"];
            assert_eq!(authorize(store, &grants, changes), "ok");
        });
        assert_eq!(cluster.store.service_by_name("a_web").unwrap().image_to_prefetch(), fetched);
    }
}
