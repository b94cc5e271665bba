//! One denial lists all missing grants, and an admin learns what the grants of a source cost.

use shoal_proto::PROTOCOL_VERSION;

use super::*;
use crate::git_source::{self as sources, Caller};
use crate::store::{GitSource, Token};
use crate::testing::port;

/// Returns the stack `a`, whose service needs three grants.
fn demanding_stack() -> StackSpec {
    let mut spec = stack_spec("a", &["web"]);
    declared(&mut spec, "web").ports = vec![port(8080)];
    container(&mut spec, "web").cap_add = vec!["NET_ADMIN".to_owned()];
    container(&mut spec, "web").mounts = mount(MountType::Bind, "/srv/a");
    spec
}

/// Returns a cluster in which a source with `grants` has deployed [`demanding_stack`].
fn synced(grants: &[&str]) -> Cluster {
    let mut cluster = ownership::cluster_at(PROTOCOL_VERSION);
    let url = "https://git.example.com/app.git".to_owned();
    let spec = Some(v1::GitSourceSpec { url, ..Default::default() });
    let request = v1::SetGitSourceRequest { stack: "a".to_owned(), spec, ..Default::default() };
    cluster.commit(|store, context, changes| {
        let caller = Caller { name: "root", access: None };
        sources::set(store, &request, None, caller, context, changes).unwrap();
    });
    deploy_as_admin(&mut cluster, demanding_stack());

    let mut source = GitSource::clone(cluster.store.git_source("a").unwrap());
    source.status.grants = deployer(grants).grants;
    source.status.sync.get_or_insert_default().set_state(v1::GitSourceState::Synced);
    cluster.put(source);
    cluster
}

#[test]
fn deploy_lists_the_grants_of_its_builds_and_its_services() {
    let builds = [v1::BuildSpec { tags: vec!["tool".to_owned()], ..Default::default() }];
    let all = ["image=tool", "port=8080", "capability=NET_ADMIN", "bind=/srv/a"];
    for held in 0..=all.len() {
        let mut cluster = ownership::cluster_at(PROTOCOL_VERSION);
        let (listed, _) = cluster.propose(|store, context, changes| {
            deploy_stack(store, demanding_stack(), false, context, changes).unwrap();
            verdict(Policy::new(store, &deployer(&all[..held])).authorize_deploy(&builds, changes))
        });
        assert_eq!(listed, if held == all.len() { "ok".to_owned() } else { all[held..].join(" ") });
    }
}

#[test]
fn exec_lists_the_grants_of_the_source_and_of_the_task() {
    let mut cluster = synced(&["bind=/srv/a", "image=old", "port=8080"]);
    let service = crate::store::Service::clone(cluster.store.service_by_name("a_web").unwrap());
    cluster.put(node(1));
    let task = crate::testing::task(1, &service, 1);
    cluster.put(crate::testing::placed(task, 1, v1::TaskState::Running));

    let header = v1::ExecHeader { container: "a_web".to_owned(), ..Default::default() };
    let request =
        v1::ExecStreamRequest { part: Some(v1::exec_stream_request::Part::Header(header)) };
    let access = deployer(&[]);
    let policy = Policy::new(&cluster.store, &access);
    let checked = policy.authorize_request("ExecContainer", false, &mut request.encode_to_vec());
    let Err(RequestError::Denied(denied)) = checked else { panic!("{checked:?}") };
    assert_eq!(verdict(Err(denied)), "bind=/srv/a image=old capability=NET_ADMIN");
}

#[test]
fn grants_are_unused_if_they_lock_out_deployers_and_the_stack_needs_none_of_them() {
    for (grants, expected) in [
        (&["bind=/srv/a", "capability=NET_*", "image=app"][..], &[][..]),
        (&["host", "port=1", "domain=a.test", "quota-tasks=1"], &[]),
        (
            &["bind=/srv", "image=old", "network=proxy"],
            &["bind=/srv", "image=old", "network=proxy"],
        ),
    ] {
        let store = synced(grants).store;
        assert_eq!(unused_grants(&store, store.git_source("a").unwrap()), expected);
    }
}

#[test]
fn warning_names_the_deployers_whom_a_new_grant_locks_out() {
    let mut cluster = synced(&[]);
    let elsewhere = Access { stacks: vec!["b".to_owned()], ..deployer(&[]) };
    for (name, access) in [("ann", deployer(&[])), ("bob", deployer(&["host"])), ("cy", elsewhere)]
    {
        let user: Token = cluster.with(|_, context| user::new_record(context, name, access));
        cluster.put(user);
    }

    let warning =
        |grant: &str| source_access::lockout_warning(&cluster.store, "a", &[grant.into()]);
    assert_eq!(warning("port=80"), None);
    assert_eq!(
        warning("bind=/x").unwrap(),
        "user:ann can no longer change stack a or run commands in it; a deployer needs the source's \
         grants too, as with \"ctl user update ann --grant-add bind=/x\""
    );
    assert!(warning("docker-socket").unwrap().starts_with("user:ann, user:bob can no longer"));
}
