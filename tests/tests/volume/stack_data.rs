//! The call with which the leader deletes what a preview has left on a node.

#![allow(clippy::unwrap_used)]

use std::fs;

use shoal_proto::api::git_source::cache_scope;
use shoal_proto::v1::{BuildSpec, ImageOwner, RemoveStackDataRequest};
use shoal_tests::{Agent, api_client, builder, serial_guard, skip, until};

const COMPOSE: &str = r#"
services:
  db:
    image: pr-db
    command: sh -c "echo started; touch /data/a /anonymous/a; exec sleep 1000"
    stop_grace_period: 0s
    volumes: ["data:/data", "held:/held", "/anonymous"]
volumes: {data: {}, held: {}}
"#;

/// Builds the image `repository` as the Git source of the stack `pr` would.
fn build(agent: &Agent, repository: &str) {
    let context = agent.dir().join("context");
    fs::create_dir_all(&context).unwrap();
    let owner = ImageOwner { repository: repository.into(), stack: "pr".into(), shared: false };
    let spec = BuildSpec {
        dockerfile: Some(format!(
            "FROM busybox\nRUN --mount=type=cache,target=/c touch /{repository}\n"
        )),
        tags: vec![repository.to_owned()],
        stack: "pr".to_owned(),
        cache_scope: cache_scope("pr"),
        owners: vec![owner],
        ..BuildSpec::default()
    };
    builder::build(&agent.socket(), &context, spec, |_| false).assert_success();
}

/// Returns the error message of the call, or an empty string.
fn remove_data(agent: &Agent, stack: &str) -> String {
    let request = RemoveStackDataRequest { stack: stack.to_owned(), volumes: Vec::new() };
    let called = api_client::call(agent, async |mut client| {
        let error = client.volumes.remove_stack_data(request).await.err();
        Ok(error.map(|status| status.message().to_owned()).unwrap_or_default())
    });
    called.unwrap()
}

#[test]
fn removed_stack_leaves_only_what_other_containers_use() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    build(&agent, "pr-db");
    build(&agent, "pr-tool");
    agent.must(&["stack", "deploy", "-f", &agent.file("pr.yml", COMPOSE), "pr"]);
    agent.must(&["volume", "create", "pr_unlabeled"]);
    agent.must(&["volume", "create", "other"]);
    agent.must(&["create", "--name", "guest", "-v", "pr_held:/held", "pr-tool"]);

    let volumes = || agent.must(&["volume", "ls", "-q"]);
    let images = || agent.must(&["image", "ls"]);
    let count_entries = |dir: &str| fs::read_dir(agent.dir().join(dir)).unwrap().count();
    assert!(remove_data(&agent, "").contains("invalid stack name"));
    assert!(remove_data(&agent, "pr").ends_with("a task of pr_db is on this node"));
    assert_eq!(volumes().lines().count(), 5, "{}", volumes());

    agent.must(&["run", "-d", "--like", "pr_db", "sleep", "1000"]);
    agent.must(&["stack", "rm", "--detach", "pr"]);
    until("the data is deleted", || remove_data(&agent, "pr"), String::is_empty);
    assert_eq!(volumes(), "other\npr_held\n");
    assert!(images().contains("pr-tool") && !images().contains("pr-db"), "{}", images());
    assert_eq!(count_entries("data/images/build/steps"), 0);
    assert_eq!(count_entries("data/images/build/mounts"), 0);

    agent.must(&["rm", "guest"]);
    assert_eq!(remove_data(&agent, "pr"), "");
    assert_eq!(volumes(), "other\n");
    assert!(images().contains("busybox") && !images().contains("pr-tool"), "{}", images());
    until("the logs are deleted", || count_entries("data/logs"), |count| *count == 0);
}
