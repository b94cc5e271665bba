//! Tests that a step is reused only on top of the steps that it first followed.

use std::os::unix::fs::MetadataExt;

use super::*;

#[tokio::test]
async fn changed_step_without_a_layer_invalidates_later_steps() {
    let Some(fixture) = Fixture::new().await else { return };
    for (argument, source, runs) in [(1, "a", 2), (2, "a", 2), (2, "b", 2), (1, "a", 0)] {
        fixture.write("src", source);
        let first = format!("RUN --mount=source=src,target=/src nothing {argument}");
        fixture.build_ok(&format!("FROM scratch AS a\n{first}\nFROM a\nRUN write out 1\n")).await;
        assert_eq!(fixture.runner.take_runs().len(), runs, "{argument} {source}");
    }
}

#[tokio::test]
async fn repeated_step_invalidates_stages_that_build_on_it() {
    let Some(fixture) = Fixture::new().await else { return };
    let dockerfile = "FROM scratch AS a\nRUN nothing\nFROM a\nRUN write out 1\n";
    for (filter, runs) in [("none", 2), ("a", 2), ("none", 0)] {
        let spec = BuildSpec { no_cache_filter: vec![filter.to_owned()], ..spec(dockerfile) };
        fixture.build_as(spec).await.0.unwrap();
        assert_eq!(fixture.runner.take_runs().len(), runs, "{filter}");
    }
}

#[tokio::test]
async fn only_linked_copy_is_reused_on_another_parent() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write("src", "text");
    for time in [1000, 2000] {
        let file = fs::File::open(fixture.context().join("src")).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(time)).unwrap();
        fixture
            .build_ok(&format!(
                "FROM scratch\nRUN nothing {time}\nCOPY src /a\nCOPY --link src /b\n"
            ))
            .await;
    }
    assert_eq!(fixture.stat("a").await.unwrap().mtime(), 2000);
    assert_eq!(fixture.stat("b").await.unwrap().mtime(), 1000);
}

fn for_stack(stack: &str, dockerfile: &str) -> BuildSpec {
    let secret =
        shoal_proto::v1::BuildSecret { id: "key".to_owned(), data: stack.as_bytes().into() };
    BuildSpec { stack: stack.to_owned(), secrets: vec![secret], ..spec(dockerfile) }
}

#[tokio::test]
async fn stacks_share_only_the_steps_without_secrets_and_cache_mounts() {
    let Some(fixture) = Fixture::new().await else { return };
    for (mount, runs_again) in [
        ("", 0),
        ("--mount=type=secret,id=absent ", 0),
        ("--mount=type=secret,id=key ", 2),
        ("--mount=type=cache,target=/c ", 2),
    ] {
        let dockerfile =
            format!("FROM scratch\nRUN write a 1\nRUN {mount}nothing\nRUN write b 1\n");
        fixture.build_as(for_stack("prod", &dockerfile)).await.0.unwrap();
        fixture.runner.take_runs();

        for (stack, runs) in [("staging", runs_again), ("prod", 0), ("staging", 0)] {
            fixture.build_as(for_stack(stack, &dockerfile)).await.0.unwrap();
            assert_eq!(fixture.runner.take_runs().len(), runs, "{stack} with {mount:?}");
        }
    }
}

#[tokio::test]
async fn stack_builds_on_its_own_image_until_a_user_replaces_the_tag() {
    let Some(fixture) = Fixture::new().await else { return };
    let build_base = async |stack: &str, text: &str| {
        let dockerfile = format!("FROM scratch\nRUN write from {text}\n");
        fixture.build_as(for_stack(stack, &dockerfile)).await.0.unwrap();
    };
    let base_of = async |stack: &str| {
        let tags = vec!["child:1".to_owned()];
        fixture.build_as(BuildSpec { tags, ..for_stack(stack, "FROM app:1\n") }).await.0.unwrap();
        fixture.read("child:1", "from").await.unwrap()
    };

    build_base("prod", "prod").await;
    build_base("staging", "staging").await;
    assert_eq!(base_of("prod").await, "prod");
    assert_eq!(base_of("staging").await, "staging");
    assert_eq!(base_of("other").await, "staging");

    build_base("", "user").await;
    assert_eq!(base_of("prod").await, "user");
    build_base("staging", "later").await;
    assert_eq!(base_of("prod").await, "user");
    assert_eq!(base_of("staging").await, "later");
}
