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
