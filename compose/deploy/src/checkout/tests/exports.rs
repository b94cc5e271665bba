//! Tests of which parts of a partly exported commit a project asks for.

use std::path::PathBuf;

use shoal_proto::api::git_source::DEFAULT_FETCH_LIMIT;
use shoal_proto::git_lfs::LfsFile;

use super::*;

/// Ends the sync with an error that lists the paths of its first export.
struct Refuser;

#[tonic::async_trait(?Send)]
impl Fetcher for Refuser {
    async fn export(&mut self, paths: Vec<PathBuf>) -> Result<(), Status> {
        let paths = Vec::from_iter(paths.iter().map(|path| path.to_string_lossy()));
        Err(Status::aborted(paths.join(" ")))
    }

    async fn add_submodule(&mut self, _: &Path) -> Result<(), Status> {
        panic!("the commit has no submodule");
    }

    async fn add_lfs_files(&mut self, _: Vec<LfsFile>) -> Result<(), Status> {
        panic!("the commit has no LFS file");
    }
}

#[tokio::test]
async fn only_what_the_project_reads_is_exported() {
    for (keys, rules, expected) in [
        ("image: a", "", ""),
        ("image: a, volumes: ['./missing:/data']", "", ""),
        ("image: a, volumes: ['./docs/site:/site']", "", "docs/site"),
        ("image: a, volumes: ['./link:/site']", "", "docs/html"),
        ("image: a, env_file: [{path: app/a.env, required: false}]", "", "app/a.env"),
        ("extends: {file: app/base.yml, service: a}", "", "app/base.yml"),
        ("build: app", "", "app/.dockerignore"),
        ("build: .", "", "app docs video"),
        ("build: ., pull_policy: missing", "docs\nvideo", "app"),
        ("build: .", "*\n!docs/api", "docs"),
    ] {
        let compose = format!("services: {{web: {{{keys}}}}}");
        let files = archive(&[
            ("compose.yaml", &compose),
            ("Dockerfile", "FROM scratch\nCOPY compose.yaml /"),
            (".dockerignore", rules),
            ("link", "-> docs/./html"),
            ("app", "deferred"),
            ("docs", "deferred"),
            ("video", "deferred"),
        ]);
        let (_waiting, caller) = watch::channel(());
        let observer = Observer::new("shop", caller, DEFAULT_FETCH_LIMIT);
        let settings = StackSource { directory: ROOT.to_owned(), ..StackSource::default() };
        let additions = Additions::default();
        let parsed = Checkout::parse("shop", settings, &additions, files, Some(observer.clone()));

        let mut completer = Completer::new("shop", Box::new(Refuser), Arc::new(|_: &str| {}));
        let refusal = completer.fetch_for(parsed.as_ref().ok(), &observer).await.err();
        assert_eq!(refusal.as_ref().map_or("", Status::message), expected, "{keys}");
    }
}

#[test]
fn context_that_is_not_exported_cannot_be_built() {
    let error = refusal(&[BUILT, DOCKERFILE, ("app/src", "deferred")]);
    assert!(error.contains("app/src is a part of the commit that was not exported"), "{error}");
}

/// Loads a project that builds `app`, whose `src` has `text`.
fn load_version(
    observer: &Observer,
    version: &str,
    text: &str,
    secrets: &[&str],
) -> (Checkout, Stack) {
    let mut versioned = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Directory);
    header.set_size(0);
    versioned.append_link(&mut header, "app", version).unwrap();
    let files = archive(&[BUILT, DOCKERFILE, ("app/src", text)]);
    rustix::io::write(&files, &versioned.into_inner().unwrap()).unwrap();

    let secrets = secrets.iter().map(|path| secret(path, "1")).collect();
    let project = Some(ComposeProject { files: secrets, ..ComposeProject::default() });
    let settings =
        StackSource { directory: absolute(ROOT, "deploy"), project, ..Default::default() };
    let additions = Additions::default();
    Checkout::parse("shop", settings, &additions, files, Some(observer.clone())).unwrap()
}

/// Returns the inputs of the build of [`load_version`], unless the context must be exported first.
fn build_inputs(
    observer: &Observer,
    version: &str,
    text: &str,
    secrets: &[&str],
) -> Option<String> {
    let (checkout, stack) = load_version(observer, version, text, secrets);
    let job = context::open_job(&checkout.tree, &stack.builds[0]).unwrap();
    ListedJob::new(&checkout.tree, job).ok().map(|listed| listed.inputs)
}

#[test]
fn only_an_unchanged_context_needs_no_export() {
    let (_waiting, caller) = watch::channel(());
    let [own, other] =
        ["own", "other"].map(|stack| Observer::new(stack, caller.clone(), DEFAULT_FETCH_LIMIT));
    let first = build_inputs(&own, "1", "one", &[]);
    assert!(first.is_some());
    assert_eq!(build_inputs(&own, "1", "deferred", &[]), first);

    assert_eq!(build_inputs(&own, "2", "deferred", &[]), None);
    assert_eq!(build_inputs(&own, "1", "deferred", &["../app/key"]), None);
    assert_eq!(build_inputs(&other, "1", "deferred", &[]), None);
    own.require_contexts();
    assert_eq!(build_inputs(&own, "1", "deferred", &[]), None);
}

#[test]
fn context_is_exported_after_a_build_has_lacked_its_files() {
    let (_waiting, caller) = watch::channel(());
    let observer = Observer::new("forgetful", caller, DEFAULT_FETCH_LIMIT);
    assert!(build_inputs(&observer, "1", "one", &[]).is_some());

    let (checkout, stack) = load_version(&observer, "1", "deferred", &[]);
    let job = context::open_job(&checkout.tree, &stack.builds[0]).unwrap();
    ListedJob::new(&checkout.tree, job).unwrap();
    checkout.tree.forget_recalled();

    assert_eq!(build_inputs(&observer, "1", "deferred", &[]), None);
}
