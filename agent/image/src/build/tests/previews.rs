//! Tests of what a preview's build takes from other cache scopes, and of its removal.

use shoal_proto::api::git_source::cache_scope;
use shoal_proto::v1::ImageOwner;

use super::*;
use crate::StackRemains;

const DOCKERFILE: &str =
    "FROM scratch\nCOPY lock /\nRUN write deps 1\nCOPY src /\nRUN write app 1\n";

/// Returns the build of a stack's Git source, as the access policy confines it.
fn of_source(stack: &str, dockerfile: &str) -> BuildSpec {
    let repository = format!("{stack}-web");
    BuildSpec {
        tags: vec![repository.clone()],
        owners: vec![ImageOwner { repository, stack: stack.to_owned(), shared: false }],
        stack: stack.to_owned(),
        cache_scope: cache_scope(stack),
        ..spec(dockerfile)
    }
}

/// Returns the build of a preview of the stack `shop`.
fn of_preview(stack: &str, dockerfile: &str) -> BuildSpec {
    BuildSpec { readable_cache_scopes: vec![cache_scope("shop")], ..of_source(stack, dockerfile) }
}

impl Fixture {
    /// Builds `spec`, and returns the number of commands that have run.
    async fn count_runs(&self, spec: BuildSpec) -> usize {
        self.build_as(spec).await.0.unwrap();
        self.runner.take_runs().len()
    }

    /// Writes the files of [`DOCKERFILE`] with the modification time `seconds`, as a checkout does.
    fn check_out(&self, source: &str, seconds: u64) {
        for (path, text) in [("lock", "v1"), ("src", source)] {
            self.write(path, text);
            let file = fs::File::open(self.context().join(path)).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
        }
    }

    /// Returns the tags of all images, and the IDs of all cached steps and directories.
    async fn contents(&self) -> Vec<String> {
        let images = self.store.list_with_labels().await.unwrap();
        let (steps, dirs) = self.store.build_cache().await.unwrap();
        let mut all: Vec<_> = images.iter().map(|(image, _)| image.tags.join(",")).collect();
        all.extend(self.store.stack_builds().into_iter().map(|builds| builds.tag));
        all.extend(steps.iter().map(|step| step.id.to_string()));
        all.extend(dirs.into_iter().map(|dir| dir.name));
        all.sort();
        all
    }
}

#[tokio::test]
async fn preview_reads_the_steps_of_its_parent_and_nobody_reads_the_previews() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.check_out("main", 1000);
    assert_eq!(fixture.count_runs(of_source("shop", DOCKERFILE)).await, 2);

    fixture.check_out("branch", 2000);
    let unrelated = vec![cache_scope("bank")];
    for (case, spec, runs) in [
        ("first push", of_preview("one", DOCKERFILE), 1),
        ("second push", of_preview("one", DOCKERFILE), 0),
        ("sibling", of_preview("two", DOCKERFILE), 1),
        ("no cache", BuildSpec { no_cache: true, ..of_preview("three", DOCKERFILE) }, 2),
        (
            "unrelated",
            BuildSpec { readable_cache_scopes: unrelated, ..of_source("four", DOCKERFILE) },
            2,
        ),
    ] {
        assert_eq!(fixture.count_runs(spec).await, runs, "{case}");
    }

    // After the merge, the parent reuses only its own first two steps.
    let (done, progress) = fixture.build_as(of_source("shop", DOCKERFILE)).await;
    done.unwrap();
    assert_eq!(progress.count(State::Cached), 2, "{:?}", progress.steps);
}

#[tokio::test]
async fn preview_gets_no_step_from_one_that_had_more_than_the_dockerfile() {
    type Edit = fn(&mut BuildSpec);
    let secret: Edit =
        |spec| spec.secrets = vec![BuildSecret { id: "key".into(), data: "x".into() }];
    let proxy: Edit = |spec| spec.args = [("HTTP_PROXY".into(), "http://u:p@proxy".into())].into();
    let host: Edit =
        |spec| spec.entitlements = vec!["network.host".into(), "security.insecure".into()];
    let nothing: Edit = |_| {};

    for (option, edit_parent, edit_preview, runs) in [
        ("", nothing, nothing, 0),
        ("", secret, nothing, 0),
        ("--network=none", nothing, nothing, 0),
        ("--mount=type=secret,id=key", nothing, nothing, 0),
        ("--mount=type=secret,id=key", secret, nothing, 2),
        ("--mount=type=secret,id=key", secret, secret, 2),
        ("--mount=type=cache,target=/cache", nothing, nothing, 2),
        ("--network=host", host, host, 2),
        ("--security=insecure", host, host, 2),
        ("", proxy, nothing, 3),
    ] {
        let Some(fixture) = Fixture::new().await else { return };
        let dockerfile =
            format!("FROM scratch\nRUN write a 1\nRUN {option} nothing\nRUN write b 1\n");
        let (mut parent, mut preview) =
            (of_source("shop", &dockerfile), of_preview("one", &dockerfile));
        edit_parent(&mut parent);
        edit_preview(&mut preview);

        assert_eq!(fixture.count_runs(parent).await, 3, "{option}");
        assert_eq!(fixture.count_runs(preview).await, runs, "{option}");
    }
}

#[tokio::test]
async fn fully_cached_preview_shares_no_owner_with_its_parent() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.check_out("main", 1000);
    assert_eq!(fixture.count_runs(of_source("shop", DOCKERFILE)).await, 2);
    assert_eq!(fixture.count_runs(of_preview("one", DOCKERFILE)).await, 0);

    for (name, stack) in [("shop-web", "shop"), ("one-web", "one")] {
        let id = fixture.store.resolve(name).await.unwrap().unwrap().id;
        assert_eq!(fixture.store.inner.owners(&id).to_proto(), of_source(stack, "").owners);
    }
}

#[tokio::test]
async fn removal_of_a_preview_leaves_exactly_what_was_there_before() {
    let Some(fixture) = Fixture::new().await else { return };
    let dockerfile = format!("{DOCKERFILE}RUN --mount=type=cache,target=/cache nothing\n");
    fixture.check_out("main", 1000);
    fixture.count_runs(of_source("shop", &dockerfile)).await;
    fixture.count_runs(of_preview("one-more", &dockerfile)).await;
    let before = fixture.contents().await;

    for source in ["first push", "second push"] {
        fixture.check_out(source, 2000);
        fixture.count_runs(of_preview("one", &dockerfile)).await;
    }
    let image = fixture.store.resolve("one-web").await.unwrap().unwrap();
    fixture.store.prepare_snapshot("task", &image).await.unwrap();
    let context = fixture.store.inner.acquire_context("[git:one]one-web:.").await.unwrap();

    let images = vec![(image.id.clone(), vec!["task".to_owned()])];
    let remains = fixture.store.remove_stack("one").await.unwrap();
    assert_eq!(remains, StackRemains { images, has_build: true });

    drop(context);
    fixture.store.remove_snapshot("task").await.unwrap();
    for stack in ["one", "one", "unknown", ""] {
        assert_eq!(fixture.store.remove_stack(stack).await.unwrap(), StackRemains::default());
        assert_eq!(fixture.contents().await, before, "{stack}");
    }
    let is_stored = |layer| fixture.store.inner.content.layer_size(layer).is_some();
    assert!(is_stored(&image.layers[1]) && !is_stored(&image.layers[2]));
}

#[tokio::test]
async fn image_with_another_owner_only_loses_the_tag_and_owner_of_a_removed_stack() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.check_out("main", 1000);
    fixture.count_runs(of_preview("one", DOCKERFILE)).await;
    let kept: Reference = "kept:1".parse().unwrap();
    fixture.store.tag("one-web", &kept).await.unwrap();

    assert_eq!(fixture.store.remove_stack("one").await.unwrap(), StackRemains::default());
    assert_eq!(fixture.contents().await, ["kept:1"]);
    let id = fixture.store.resolve("kept:1").await.unwrap().unwrap().id;
    assert_eq!(fixture.store.inner.owners(&id), Owners::private(&[kept]));
}
