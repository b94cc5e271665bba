//! A Git source has no access that the deployer who created it lacks.

use shoal_proto::PROTOCOL_VERSION;

use super::*;
use crate::git_source::{self as sources, Caller};

const STACK: &str = "bank-base";
const USER: &str = "git:bank-base";

/// Returns a cluster with the stack `bank`, and a source for [`STACK`]. Its creator is a deployer
/// with the stack pattern `creator`, or an admin.
fn cluster_with_source(creator: Option<&str>) -> Cluster {
    let mut cluster = ownership::cluster_at(PROTOCOL_VERSION);
    deploy_as_admin(&mut cluster, stack_spec("bank", &["web"]));

    let access = creator.map(with_pattern);
    let caller = Caller { name: "token:ci", access: access.as_ref() };
    let url = "https://git.example.com/app.git".to_owned();
    let spec = Some(v1::GitSourceSpec { url, ..Default::default() });
    let request = v1::SetGitSourceRequest { stack: STACK.to_owned(), spec, ..Default::default() };
    cluster.commit(|store, context, changes| {
        sources::set(store, &request, None, caller, context, changes).unwrap();
    });
    cluster
}

fn with_pattern(pattern: &str) -> Access {
    Access { stacks: vec![pattern.to_owned()], ..deployer(&[]) }
}

fn may_build(policy: &Policy<'_>, tag: &str) -> bool {
    let spec = v1::BuildSpec { tags: vec![tag.to_owned()], ..Default::default() };
    let request = v1::BuildRequest { request: Some(v1::build_request::Request::Spec(spec)) };
    policy.authorize_request("Build", false, &mut request.encode_to_vec()).is_ok()
}

#[test]
fn source_assigns_and_reads_only_the_images_that_its_creator_may() {
    for (creator, is_allowed) in [(Some("bank-*"), false), (Some(STACK), true), (None, true)] {
        let cluster = cluster_with_source(creator);
        let access = with_pattern(STACK);
        let policy = Policy::new(&cluster.store, &access).for_user(USER);
        let reader = policy.image_reader();

        for name in [STACK, "cluster/bank-base"] {
            assert_eq!(may_build(&policy, name), is_allowed, "{creator:?} {name}");
            let is_excluded = reader.other_repositories.contains(&name.to_owned());
            assert_eq!(is_excluded, !is_allowed, "{creator:?} {name}");
        }
        assert_eq!(reader.other_stacks.contains(&STACK.to_owned()), !is_allowed, "{creator:?}");
        assert!(may_build(&policy, "bank-base-web"), "{creator:?}");
    }
}

#[test]
fn grant_of_a_source_overrides_the_limit_of_its_creator() {
    let cluster = cluster_with_source(Some("bank-*"));
    let access = Access { grants: vec!["image=bank-base".to_owned()], ..with_pattern(STACK) };
    assert!(may_build(&Policy::new(&cluster.store, &access).for_user(USER), STACK));
}

#[test]
fn service_keeps_the_limit_of_the_creator_after_its_source_is_removed() {
    let mut cluster = cluster_with_source(Some("bank-*"));
    let deploy = |cluster: &mut Cluster, pattern: &str, user: &str| {
        let mut spec = stack_spec(STACK, &["web"]);
        container(&mut spec, "web").image = STACK.to_owned();
        container(&mut spec, "web").hostname = user.replace(':', "-");
        cluster.commit(|store, context, changes| {
            deploy_stack(store, spec, false, context, changes).unwrap();
            let access = with_pattern(pattern);
            Policy::new(store, &access).for_user(user).authorize_changes(changes).unwrap();
        });
    };
    let is_excluded = |cluster: &Cluster| {
        let service = cluster.store.service_by_name("bank-base_web").unwrap();
        let reader = service_image_limits(&cluster.store, service).remove(0).reader.unwrap();
        reader.other_repositories.contains(&STACK.to_owned())
    };

    deploy(&mut cluster, STACK, USER);
    assert!(cluster.store.service_by_name("bank-base_web").unwrap().untrusted_tag);
    cluster.commit(|store, context, changes| sources::remove(store, STACK, context, changes));
    assert!(is_excluded(&cluster));

    deploy(&mut cluster, "bank-*", "token:ci");
    assert!(is_excluded(&cluster));
    deploy(&mut cluster, STACK, "token:exact");
    assert!(!is_excluded(&cluster));
}

#[test]
fn only_a_preview_reads_other_build_caches() {
    let mut cluster = cluster_with_source(None);
    let template = crate::store::GitSource::clone(cluster.store.git_source(STACK).unwrap());
    let preview = |parent: &str, data: &str| {
        Some(v1::GitPreview { parent: parent.into(), data: data.into(), ..Default::default() })
    };
    let follow = Some(v1::GitFollow { stack: "staging".to_owned(), ..Default::default() });
    for (bits, stack, preview, follow) in [
        (1, "shop", None, follow),
        (2, "pr-1", preview("shop", "demo"), None),
        (3, "pr-2", preview(STACK, ""), None),
    ] {
        let status =
            v1::GitSource { stack: stack.into(), preview, follow, ..template.status.clone() };
        let id = shoal_proto::GitSourceId::from_bits(bits);
        cluster.put(crate::store::GitSource { id, status, ..template.clone() });
    }

    // The grant lets a request with any field pass.
    let access = deployer(&["host"]);
    for (user, expected) in [
        ("git:pr-1", "[git:demo] [git:shop] [git:staging]"),
        ("git:pr-2", "[git:bank-base]"),
        ("git:shop", ""),
        ("token:pr-1", ""),
    ] {
        let readable_cache_scopes = vec!["[git:bank]".to_owned()];
        let mut spec = v1::BuildSpec { readable_cache_scopes, ..Default::default() };
        Policy::new(&cluster.store, &access).for_user(user).confine_build(&mut spec).unwrap();
        assert_eq!(spec.readable_cache_scopes.join(" "), expected, "{user}");
    }
}
