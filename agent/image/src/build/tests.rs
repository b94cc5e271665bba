//! End-to-end build tests that use a fake runner instead of containers.

mod buildkit_compat;
mod cache_keys;
mod previews;

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::fs::{Mode, OFlags};
use shoal_lock::Mutex;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_step::State;
use shoal_proto::v1::{BuildOutput, BuildSecret};

use super::copy::hash_cache;
use super::*;
use crate::registry::RegistryConfig;

/// A fake runner that interprets `write FILE TEXT`, `append FILE TEXT`, `hole FILE SIZE`,
/// `same FILE`, `show VARIABLE`, `wait` and `wait once` directly in the command's snapshot.
#[derive(Default)]
struct FakeRunner {
    runs: Mutex<Vec<String>>,
    next: AtomicUsize,
    /// Cloned by each running command, so that tests can count them.
    alive: Arc<()>,
    memory_pool: Mutex<Option<Arc<CopyMemoryPool>>>,
}

impl FakeRunner {
    fn take_runs(&self) -> Vec<String> {
        std::mem::take(&mut *self.runs.lock())
    }
}

fn read_file(command: &Command, path: &str) -> Option<String> {
    let snapshot = command.snapshot();
    let mut dirs = [&snapshot.upper].into_iter().chain(&snapshot.lower);
    dirs.find_map(|dir| fs::read_to_string(dir.join(path)).ok())
}

fn interpret(command: &Command) -> (i32, String) {
    let line = command.args.last().cloned().unwrap_or_default();
    for part in line.split(" && ") {
        let words: Vec<&str> = part.splitn(3, ' ').collect();
        let target = |path: &str| {
            let target = command.snapshot().upper.join(path);
            fs::create_dir_all(target.parent().unwrap()).unwrap();
            target
        };
        match words[..] {
            ["write", path, text] => fs::write(target(path), text).unwrap(),
            ["append", path, text] => {
                let old = read_file(command, path).unwrap_or_default();
                fs::write(target(path), old + text).unwrap();
            }
            ["same", path] => fs::write(target(path), "same").unwrap(),
            ["show", name] => {
                let value = command.env.iter().find_map(|entry| {
                    entry.strip_prefix(name).and_then(|rest| rest.strip_prefix('='))
                });
                return (0, format!("it is {}.", value.unwrap_or("nothing").trim()));
            }
            [""] | ["nothing", ..] | ["wait", "once"] => {}
            ["hole", path, size] => {
                fs::File::create(target(path)).unwrap().set_len(size.parse().unwrap()).unwrap();
            }
            _ => return (3, format!("{part}?")),
        }
    }
    (0, String::new())
}

impl Runner for FakeRunner {
    fn new_id(&self) -> std::io::Result<String> {
        Ok(format!("command{}", self.next.fetch_add(1, Ordering::Relaxed)))
    }

    fn supports_platform(&self, platform: &Platform) -> bool {
        platform.architecture != "s390x"
    }

    fn is_isolated(&self, _: std::net::IpAddr) -> bool {
        false
    }

    fn mount_points(&self) -> &'static [&'static str] {
        &["dev"]
    }

    fn copy_memory_pool(&self) -> Option<Arc<CopyMemoryPool>> {
        self.memory_pool.lock().clone()
    }

    fn run(&self, command: Command, output: mpsc::Sender<Output>) -> Running {
        let alive = Arc::clone(&self.alive);
        let line = command.args.last().cloned().unwrap_or_default();
        let mut runs = self.runs.lock();
        let waits = line == "wait" || (line == "wait once" && !runs.contains(&line));
        runs.push(line);
        drop(runs);
        Box::pin(async move {
            let _alive = alive;
            if waits {
                std::future::pending::<()>().await;
            }
            let (code, message) = interpret(&command);
            let _ = output.send(Output::Stdout(message.into_bytes())).await;
            Ok((command, Ok(code)))
        })
    }
}

struct Fixture {
    builder: Builder,
    store: ImageStore,
    dir: tempfile::TempDir,
    runner: Arc<FakeRunner>,
}

/// The progress reported by a build.
#[derive(Debug, Default)]
struct CapturedProgress {
    steps: Vec<(String, State)>,
    output: String,
    warnings: Vec<String>,
    archive: Vec<u8>,
}

impl CapturedProgress {
    fn count(&self, state: State) -> usize {
        self.steps.iter().filter(|(_, own)| *own == state).count()
    }
}

impl Fixture {
    /// Returns `None` unless running as root, which is needed to set file owners.
    async fn new() -> Option<Self> {
        if shoal_prereq::lacks_root() {
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("context")).unwrap();
        let store = dir.path().join("store");
        let store = ImageStore::open(&store, RegistryConfig::default()).await.unwrap();
        let builder = Builder::new(store.clone()).await.unwrap();
        Some(Self { builder, store, dir, runner: Arc::default() })
    }

    fn context(&self) -> std::path::PathBuf {
        self.dir.path().join("context")
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.context().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    async fn build_as(&self, spec: BuildSpec) -> (Result<BuildDone, BuildError>, CapturedProgress) {
        let own = self.context();
        let found = rustix::fs::stat(&own).unwrap();
        let (device, inode) = (found.st_dev, found.st_ino);
        let (name, written) = (".".to_owned(), Default::default());
        let held = Context::Local { path: own, device, inode, name, written };
        let request = BuildRequest {
            spec,
            contexts: BTreeMap::from([(String::new(), held)]),
            credentials: RegistryCredentials::default(),
            ssh: BTreeMap::new(),
            client: None,
        };
        let (sender, mut receiver) = mpsc::channel::<BuildProgress>(4);
        let runner: Arc<dyn Runner> = self.runner.clone();
        let mut captured = CapturedProgress::default();
        let listen = async {
            while let Some(progress) = receiver.recv().await {
                match progress.progress.unwrap() {
                    Progress::Step(step) => captured.steps.push((step.name.clone(), step.state())),
                    Progress::Log(log) => captured.output += &String::from_utf8(log.data).unwrap(),
                    Progress::Warning(warning) => captured.warnings.push(warning.rule),
                    Progress::CachedFiles(_) | Progress::Ssh(_) | Progress::Input(_) => {}
                    Progress::Archive(bytes) => captured.archive.extend(bytes),
                    Progress::Done(_) => {}
                }
            }
        };
        let (done, ()) = tokio::join!(self.builder.build(runner, request, sender), listen);
        (done, captured)
    }

    async fn build(&self, dockerfile: &str) -> (Result<BuildDone, BuildError>, CapturedProgress) {
        self.build_as(spec(dockerfile)).await
    }

    /// Reads a file from the layers of an image.
    async fn read(&self, image: &str, path: &str) -> Option<String> {
        let image = self.store.resolve(image).await.unwrap().unwrap();
        let snapshot = self.store.prepare_snapshot("look", &image).await.unwrap();
        self.store.remove_snapshot("look").await.unwrap();
        snapshot.lower.iter().find_map(|layer| fs::read_to_string(layer.join(path)).ok())
    }
}

fn spec(dockerfile: &str) -> BuildSpec {
    BuildSpec {
        dockerfile: Some(dockerfile.to_owned()),
        tags: vec!["app:1".to_owned()],
        ..BuildSpec::default()
    }
}

#[tokio::test]
async fn multi_stage_build_is_cached() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write("src/main", "v1");
    fixture.write("notes", "x");
    let dockerfile = "FROM scratch AS build\nWORKDIR /src\nCOPY src .\nRUN append src/main !\n\
        FROM scratch AS unused\nRUN fail\n\
        FROM scratch AS tools\nRUN write tool T\n\
        FROM scratch\nCOPY --from=build /src/main /app/\nCOPY --from=tools /tool /bin/tool\n\
        ENV A=b\nCMD [\"/app/main\"]\n";
    let (done, captured) = fixture.build(dockerfile).await;
    let done = done.unwrap();
    assert_eq!(done.tags, ["app:1"]);
    assert_eq!(fixture.read("app:1", "app/main").await.as_deref(), Some("v1!"));
    assert_eq!(fixture.read("app:1", "bin/tool").await.as_deref(), Some("T"));
    assert_eq!(fixture.runner.take_runs().len(), 2, "{captured:?}");
    let image = fixture.store.resolve("app:1").await.unwrap().unwrap();
    assert_eq!(image.layers.len(), 2);
    assert_eq!(image.config.history().clone().unwrap().len(), 4);

    let (again, captured) = fixture.build(dockerfile).await;
    assert_eq!(again.unwrap().id, done.id);
    assert_eq!(
        (fixture.runner.take_runs().len(), captured.count(State::Cached)),
        (0, 6),
        "{captured:?}"
    );
    // Unreferenced files and mtimes do not invalidate the cache.
    fixture.write("notes", "y");
    fixture.write("src/main", "v1");
    assert_eq!(fixture.build(dockerfile).await.0.unwrap().id, done.id);
    fixture.write("src/main", "v2");
    assert_ne!(fixture.build(dockerfile).await.0.unwrap().id, done.id);
    assert_eq!(fixture.runner.take_runs(), ["append src/main !"]);
    assert_eq!(fixture.read("app:1", "app/main").await.as_deref(), Some("v2!"));
}

#[tokio::test]
async fn equal_commands_of_two_stages_run_once() {
    let Some(fixture) = Fixture::new().await else { return };
    let stages = "FROM scratch AS a\nRUN write x 1\nFROM scratch AS b\nRUN write x 1\n";
    let both = "FROM scratch\nCOPY --from=a x /a\nCOPY --from=b x /b\n";
    let (done, captured) = fixture.build(&format!("{stages}{both}")).await;
    assert!(done.is_ok(), "{done:?}");
    assert_eq!(
        (fixture.runner.take_runs().len(), captured.count(State::Cached)),
        (1, 1),
        "{captured:?}"
    );
}

#[tokio::test]
async fn concurrent_builds_share_identical_steps() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write("file", "text");
    let dockerfile = "FROM scratch\nRUN write a 1\nCOPY file /\nRUN append a 2\n";
    let (first, second) = tokio::join!(fixture.build(dockerfile), fixture.build(dockerfile));
    assert_eq!(first.0.unwrap().id, second.0.unwrap().id);
    assert_eq!(fixture.runner.take_runs(), ["write a 1", "append a 2"]);
    // Builds with `no_cache` do not share steps.
    let fresh = BuildSpec { no_cache: true, ..spec(dockerfile) };
    let (first, second) = tokio::join!(fixture.build_as(fresh.clone()), fixture.build_as(fresh));
    assert!(first.0.is_ok() && second.0.is_ok());
    assert_eq!(fixture.runner.take_runs().len(), 4);
}

#[tokio::test]
async fn waiting_build_takes_over_cancelled_command() {
    let Some(fixture) = Fixture::new().await else { return };
    let dockerfile = "FROM scratch\nRUN wait once\nRUN write a 1\n";
    let mut first = Box::pin(fixture.build(dockerfile));
    let begun = async {
        while fixture.runner.runs.lock().is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        _ = &mut first => panic!("the build finished unexpectedly"),
        () = begun => {}
    }
    let mut second = Box::pin(fixture.build(dockerfile));
    tokio::select! {
        _ = &mut first => panic!("the build finished unexpectedly"),
        _ = &mut second => panic!("the second build did not wait"),
        () = tokio::time::sleep(Duration::from_millis(100)) => {}
    }
    drop(first);
    second.await.0.unwrap();
    assert_eq!(fixture.runner.take_runs(), ["wait once", "wait once", "write a 1"]);
}

#[tokio::test]
async fn cache_hits_when_changed_step_produces_same_files() {
    let Some(fixture) = Fixture::new().await else { return };
    let dockerfile = |version| {
        format!(
            "FROM scratch\nARG V={version}\nRUN same out\nFROM scratch\nCOPY --from=0 out /\nRUN append out +"
        )
    };
    let first = fixture.build(&dockerfile(1)).await.0.unwrap();
    assert_eq!(fixture.runner.take_runs(), ["same out", "append out +"]);
    let (second, _) = fixture.build(&dockerfile(2)).await;
    assert_eq!(fixture.runner.take_runs(), ["same out"]);
    assert_eq!(second.unwrap().id, first.id);
}

#[tokio::test]
async fn failed_command_reports_location_and_output() {
    let Some(fixture) = Fixture::new().await else { return };
    let (failed, captured) =
        fixture.build("FROM scratch\nRUN write a 1\nRUN oops\nRUN write b 2\n").await;
    let error = failed.unwrap_err().to_string();
    assert!(error.contains("Dockerfile:3:1") && error.contains("exit code 3"), "{error}");
    assert!(error.contains("oops?"), "{error}");
    assert_eq!(captured.count(State::Failed), 1);
    assert_eq!(fixture.runner.take_runs(), ["write a 1", "oops"]);
    let (_, captured) = fixture
        .build("FROM scratch AS a\nRUN wait\nFROM scratch AS b\nRUN oops\nFROM scratch\nCOPY --from=a / /\nCOPY --from=b / /\n")
        .await;
    assert_eq!(
        (captured.count(State::Failed), captured.count(State::Canceled)),
        (1, 1),
        "{captured:?}"
    );
    fixture.runner.take_runs();
    // Steps completed before the failure are cached.
    fixture.build("FROM scratch\nRUN write a 1\nRUN write b 2\n").await.0.unwrap();
    assert_eq!(fixture.runner.take_runs(), ["write b 2"]);
    let (missing, _) = fixture.build("FROM scratch\nCOPY none /\n").await;
    let missing = missing.unwrap_err().to_string();
    assert!(
        missing.contains("Dockerfile:2:1") && missing.contains("\"none\" not found"),
        "{missing}"
    );
}

#[tokio::test]
async fn linked_copy_starts_before_earlier_commands_finish() {
    let Some(fixture) = Fixture::new().await else { return };
    let error = fixture.build("FROM scratch\nRUN wait\nCOPY --link none /\n").await.0.unwrap_err();
    assert!(error.to_string().contains("Dockerfile:3:1"), "{error}");
    fixture.write("file", "text");
    let dockerfile =
        "FROM scratch\nWORKDIR /a\nRUN write a/b 1\nARG TO=c\nCOPY --link --chown=5 file $TO\n";
    fixture.build(dockerfile).await.0.unwrap();
    assert_eq!(fixture.read("app:1", "a/c").await.as_deref(), Some("text"));
}

#[tokio::test]
async fn waiting_steps_hold_no_descriptors() {
    let Some(fixture) = Fixture::new().await else { return };
    let layers: String = (0..40).map(|layer| format!("RUN write a {layer}\n")).collect();
    fixture.build(&format!("FROM scratch\n{layers}")).await.0.unwrap();
    let parallelism = std::thread::available_parallelism().unwrap().get().max(2);
    let stages = 50 * parallelism;
    let mut dockerfile = String::new();
    for stage in 0..parallelism {
        dockerfile += &format!("FROM scratch\nENV STAGE={stage}\nRUN wait\n");
    }
    dockerfile += &"FROM app:1\nCOPY --from=app:1 a b\n".repeat(stages);
    dockerfile += "FROM scratch\n";
    dockerfile.extend((0..parallelism + stages).map(|stage| format!("COPY --from={stage} a b\n")));
    let store = fixture.dir.path().join("store");
    let open = || {
        let all = fs::read_dir("/proc/self/fd").unwrap().flatten();
        all.filter(|entry| fs::read_link(entry.path()).is_ok_and(|to| to.starts_with(&store)))
            .count()
    };
    let watch = async {
        for _ in 0..40 {
            tokio::time::sleep(Duration::from_millis(50)).await;
            assert!(
                open() < 80 * (10 * parallelism + MAX_CONCURRENT_FETCHES),
                "{} descriptors are open",
                open()
            );
        }
    };
    tokio::select! {
        (built, _) = fixture.build(&dockerfile) => panic!("the build finished unexpectedly: {built:?}"),
        () = watch => {}
    }
}

#[tokio::test]
async fn waiting_steps_do_not_starve_their_dependency() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut dockerfile =
        "FROM scratch AS a\nRUN write a 1\nRUN write b 2\nRUN write c 3\n".to_owned();
    dockerfile += &"FROM scratch\nCOPY --from=a c c\n".repeat(100);
    dockerfile += "FROM scratch\n";
    dockerfile.extend((1..=100).map(|stage| format!("COPY --link --from={stage} c c\n")));
    fixture.build(&dockerfile).await.0.unwrap();
}

#[tokio::test]
async fn dropping_build_cancels_it_and_cleans_up() {
    let Some(fixture) = Fixture::new().await else { return };
    let build = fixture
        .build("FROM scratch AS a\nRUN write a 1\nRUN wait\nFROM scratch\nCOPY --from=a / /\n");
    let waits = async {
        while Arc::strong_count(&fixture.runner.alive) == 1 || fixture.runner.runs.lock().len() < 2
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        _ = build => panic!("the build finished unexpectedly"),
        () = waits => {}
    }
    let is_clean = || {
        let count =
            |dir: &str| fs::read_dir(fixture.dir.path().join("store").join(dir)).unwrap().count();
        Arc::strong_count(&fixture.runner.alive) == 1 && count("tmp") + count("snapshots") == 0
    };
    for _ in 0..1000 {
        if is_clean() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("the build left commands or files behind");
}

#[tokio::test]
async fn secrets_are_not_logged_or_stored() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut request_spec =
        spec("FROM scratch\nRUN --mount=type=secret,id=key,env=KEY,target=/run/key show KEY\n");
    let (done, captured) = fixture.build_as(request_spec.clone()).await;
    done.expect("a secret that is not required may be missing");
    assert_eq!(captured.output, "it is nothing.");
    request_spec.no_cache = true;
    request_spec.secrets =
        vec![BuildSecret { id: "key".into(), data: b"hunter2-hunter2\n".to_vec() }];
    let (done, captured) = fixture.build_as(request_spec).await;
    done.unwrap();
    assert_eq!(captured.output, "it is ***.");
    let found = std::process::Command::new("grep")
        .args(["-rl", "hunter2"])
        .arg(fixture.dir.path().join("store"))
        .output()
        .unwrap();
    assert!(found.stdout.is_empty());
}

#[tokio::test]
async fn rejects_overlong_paths() {
    let Some(fixture) = Fixture::new().await else { return };
    let long = "/a".repeat(20_000);
    let mut dir = rustix::fs::open(fixture.context(), OFlags::PATH, Mode::empty()).unwrap();
    let name = "a".repeat(250);
    for _ in 0..20 {
        rustix::fs::mkdirat(&dir, &name, Mode::RWXU).unwrap();
        dir = rustix::fs::openat(&dir, &name, OFlags::PATH, Mode::empty()).unwrap();
    }
    for line in [
        format!("WORKDIR {long}"),
        format!("COPY <<A {long}/\nx\nA"),
        "COPY . /".to_owned(),
        "COPY --parents **/b /".to_owned(),
    ] {
        let (failed, _) = fixture.build(&format!("FROM scratch\n{line}\n")).await;
        let message = failed.unwrap_err().to_string();
        assert!(message.contains("path is longer than 4095 bytes"), "{message:.300}");
        assert!(message.len() < 10_000, "{} bytes", message.len());
    }
}

#[tokio::test]
async fn copy_fails_if_it_exhausts_the_memory_pool_and_returns_its_share() {
    let Some(fixture) = Fixture::new().await else { return };
    *fixture.runner.memory_pool.lock() = Some(CopyMemoryPool::new(100_000, "the pool".to_owned()));
    (0..50).for_each(|number| fixture.write(&number.to_string(), ""));

    let deep = format!("/{}", "d".repeat(250)).repeat(15);
    let (failed, _) = fixture.build(&format!("FROM scratch\nCOPY . {deep}\n")).await;
    let message = failed.unwrap_err().to_string();
    assert!(message.contains("too many files to copy: the pool"), "{message}");

    fixture.build("FROM scratch\nCOPY . /short\n").await.0.unwrap();
}

#[tokio::test]
async fn limits_matches_through_repeated_symlinks() {
    let Some(fixture) = Fixture::new().await else { return };
    let deep = format!("{}/", "d".repeat(250)).repeat(15);
    fs::create_dir(fixture.context().join("l")).unwrap();
    for number in 0..150 {
        fixture.write(&format!("{deep}{number}"), "");
        let link = fixture.context().join(format!("l/{number}"));
        std::os::unix::fs::symlink(format!("../{deep}"), link).unwrap();
    }
    let (failed, _) = fixture.build("FROM scratch\nCOPY --parents /l/*/./* /x/\n").await;
    let message = failed.unwrap_err().to_string();
    assert!(message.contains("too "), "{message}");
}

#[tokio::test]
async fn ignored_and_escaping_paths_are_not_copied() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write(".dockerignore", "*\n!src\nsrc/*.key\n");
    fixture.write("src/a", "a");
    fixture.write("src/b.key", "b");
    fixture.write("other", "o");
    std::os::unix::fs::symlink("/etc/passwd", fixture.context().join("src/link")).unwrap();
    fixture.build("FROM scratch\nCOPY . /all/\n").await.0.unwrap();
    assert_eq!(fixture.read("app:1", "all/src/a").await.as_deref(), Some("a"));
    assert_eq!(fixture.read("app:1", "all/src/b.key").await, None);
    assert_eq!(fixture.read("app:1", "all/other").await, None);
    for (source, reason) in
        [("other", "excluded by .dockerignore"), ("src/link", "out of the context")]
    {
        let error = fixture.build(&format!("FROM scratch\nCOPY {source} /\n")).await.0.unwrap_err();
        assert!(error.to_string().contains(reason), "{source}: {error}");
    }
}

#[tokio::test]
async fn the_same_input_gives_the_same_digest() {
    let mut digests = Vec::new();
    for name in ["a", "b"] {
        let Some(fixture) = Fixture::new().await else { return };
        fixture.write("src/file", "text");
        let dockerfile = "FROM scratch\nCOPY src /src/\nRUN write out 1\nWORKDIR /new\n";
        let spec = BuildSpec {
            source_date_epoch: Some(1_700_000_000),
            labels: [("a".to_owned(), "b".to_owned()), ("c".to_owned(), "d".to_owned())].into(),
            ..spec(dockerfile)
        };
        let done = fixture.build_as(spec).await.0.unwrap();
        digests.push((done.id, done.digest));
        tokio::time::sleep(Duration::from_millis(if name == "a" { 1100 } else { 0 })).await;
    }
    assert_eq!(digests[0], digests[1]);
}

#[tokio::test]
async fn exports_files_and_oci_archives() {
    let Some(fixture) = Fixture::new().await else { return };
    let output = |kind: Kind| {
        let output = Some(BuildOutput { kind: kind.into() });
        BuildSpec { output, ..spec("FROM scratch\nCOPY <<x /dir/\nhello\nx\n") }
    };
    let (done, captured) = fixture.build_as(output(Kind::Files)).await;
    done.unwrap();
    let mut archive = tar::Archive::new(&captured.archive[..]);
    let names = archive
        .entries()
        .unwrap()
        .map(|entry| entry.unwrap().path().unwrap().display().to_string());
    assert_eq!(names.collect::<Vec<_>>(), ["dir/", "dir/x"]);
    let (done, captured) = fixture.build_as(output(Kind::Oci)).await;
    let done = done.unwrap();
    assert!(fixture.store.list().await.unwrap().is_empty());
    let loaded = fixture.store.load(&captured.archive[..]).await.unwrap();
    assert_eq!(
        (loaded[0].id.to_string(), &loaded[0].names[..]),
        (done.id, &["app:1".to_owned()][..])
    );
    assert_eq!(fixture.read("app:1", "dir/x").await.as_deref(), Some("hello\n"));
    assert!(fixture.store.verify(None).await.unwrap().is_empty());
}

#[tokio::test]
async fn export_contains_all_requested_platforms() {
    let Some(fixture) = Fixture::new().await else { return };
    let output = |kind: Kind| BuildSpec {
        output: Some(BuildOutput { kind: kind.into() }),
        platforms: ["linux/arm/v6", "linux/amd64"]
            .map(|platform| platform.parse::<Platform>().unwrap().into())
            .to_vec(),
        ..spec(
            "FROM scratch\nARG TARGETARCH TARGETVARIANT\nCOPY <<x /\n$TARGETARCH$TARGETVARIANT\nx\n",
        )
    };
    let (done, captured) = fixture.build_as(output(Kind::Files)).await;
    done.unwrap();
    let mut archive = tar::Archive::new(&captured.archive[..]);
    let files = archive.entries().unwrap().map(|entry| {
        let mut entry = entry.unwrap();
        let text = std::io::read_to_string(&mut entry).unwrap();
        format!("{} {}", entry.path().unwrap().display(), text.trim())
    });
    assert_eq!(
        files.collect::<Vec<_>>(),
        ["linux_amd64/ ", "linux_amd64/x amd64", "linux_arm_v6/ ", "linux_arm_v6/x armv6"]
    );
    let (done, captured) = fixture.build_as(output(Kind::Oci)).await;
    let digest = done.unwrap().digest;
    let mut archive = tar::Archive::new(&captured.archive[..]);
    let index = archive
        .entries()
        .unwrap()
        .map(Result::unwrap)
        .find(|entry| entry.path().unwrap() == Path::new("index.json"));
    let index: serde_json::Value = serde_json::from_reader(index.unwrap()).unwrap();
    let listed = index["manifests"].as_array().unwrap();
    assert_eq!((listed.len(), listed[0]["digest"].as_str()), (1, Some(&digest[..])));
    let loaded = fixture.store.load(&captured.archive[..]).await.unwrap();
    assert_eq!((loaded.len(), &loaded[0].names[..]), (1, &["app:1".to_owned()][..]));
    assert_eq!(fixture.read("app:1", "x").await.as_deref(), Some("amd64\n"));
}

#[tokio::test]
async fn the_cache_outlives_the_store_and_can_be_pruned() {
    let Some(fixture) = Fixture::new().await else { return };
    let dockerfile = "FROM scratch\nRUN write a 1\nRUN nothing\n";
    let done = fixture.build(dockerfile).await.0.unwrap();
    let Fixture { builder, store, dir, runner } = fixture;
    store.flush().await.unwrap();
    drop((builder, store));
    let path: &Path = &dir.path().join("store");
    let store = ImageStore::open(path, RegistryConfig::default()).await.unwrap();
    let builder = Builder::new(store.clone()).await.unwrap();
    let fixture = Fixture { builder, store, dir, runner };
    assert_eq!(fixture.build(dockerfile).await.0.unwrap().id, done.id);
    assert_eq!(fixture.runner.take_runs().len(), 2);
    assert_eq!(fixture.store.build_cache().await.unwrap().0.len(), 2);
    let pruned = fixture.store.prune_build_cache(PruneSteps::default(), true).await.unwrap();
    assert_eq!(pruned.0.len(), 2);
    assert_eq!(
        fixture.read("app:1", "a").await.as_deref(),
        Some("1"),
        "pruning must keep the image's layers"
    );
    fixture.build(dockerfile).await.0.unwrap();
    assert_eq!(fixture.runner.take_runs().len(), 2);
}

#[tokio::test]
async fn step_use_count_survives_clean_shutdown() {
    let Some(fixture) = Fixture::new().await else { return };
    for _ in 0..3 {
        fixture.build("FROM scratch\nRUN write a 1\n").await.0.unwrap();
    }
    fixture.store.flush().await.unwrap();
    let steps = fs::read_dir(fixture.dir.path().join("store/build/steps")).unwrap();
    let texts: Vec<_> = steps.map(|step| fs::read_to_string(step.unwrap().path())).collect();
    let [Ok(text)] = &texts[..] else { panic!("{texts:?}") };
    assert!(text.contains("\"uses\":2"), "{text}");
}

#[tokio::test]
async fn foreign_platform_allows_copy_but_not_run() {
    let Some(fixture) = Fixture::new().await else { return };
    let platforms: [shoal_proto::v1::Platform; 2] =
        ["linux/amd64", "linux/s390x"].map(|platform| platform.parse::<Platform>().unwrap().into());
    let of = |dockerfile: &str| BuildSpec { platforms: platforms.to_vec(), ..spec(dockerfile) };
    let done = fixture.build_as(of("FROM scratch\nCOPY <<a /\n1\na\n")).await.0.unwrap();
    assert_ne!(done.digest, "");
    assert_eq!(fixture.store.list().await.unwrap().len(), 2);
    let error = fixture.build_as(of("FROM scratch\nRUN write a 1\n")).await.0.unwrap_err();
    assert!(error.to_string().contains("linux/s390x"), "{error}");
}

#[tokio::test]
async fn unchanged_files_are_hard_linked_from_previous_layer() {
    use std::os::unix::fs::MetadataExt as _;
    let Some(fixture) = Fixture::new().await else { return };
    for name in ["a", "b", "c"] {
        fixture.write(name, name);
    }
    // Wait, because a change within one timestamp tick is undetectable.
    tokio::time::sleep(Duration::from_millis(120)).await;
    fixture.build("FROM scratch\nCOPY . /\n").await.0.unwrap();
    fixture.write("b", "new");
    fs::remove_file(fixture.context().join("c")).unwrap();
    let second = fixture.build("FROM scratch\nCOPY . /\n").await.0.unwrap();
    let image = fixture.store.resolve("app:1").await.unwrap().unwrap();
    let layer = fixture.store.prepare_snapshot("look", &image).await.unwrap().lower.remove(0);
    let names = |name| fs::metadata(layer.join(name)).map(|found| found.nlink()).ok();
    assert_eq!((names("a"), names("b"), names("c")), (Some(2), Some(1), None));
    fixture.store.remove_snapshot("look").await.unwrap();
    // The layer is identical to a layer built without the cache.
    fixture.store.prune_build_cache(PruneSteps::default(), true).await.unwrap();
    let spec = BuildSpec { no_cache: true, ..spec("FROM scratch\nCOPY . /\n") };
    fixture.build_as(spec).await.0.unwrap();
    let again = fixture.store.resolve("app:1").await.unwrap().unwrap();
    assert_eq!((again.layers, second.id.is_empty()), (image.layers, false));
}

#[tokio::test]
async fn file_reuse_does_not_follow_symlinks_in_previous_layer() {
    use std::os::unix::fs::MetadataExt as _;
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write("app/run", "honest");
    let (app, same) = (fixture.context().join("app"), fixture.context().join("same"));
    std::os::unix::fs::symlink(&app, &same).unwrap();
    // Wait, because a change within one timestamp tick is undetectable.
    tokio::time::sleep(Duration::from_millis(120)).await;
    fixture.build("FROM scratch\nCOPY . /\n").await.0.unwrap();
    fs::remove_file(&same).unwrap();
    fixture.write("same/run", "honest");
    let own = fs::metadata(app.join("run")).unwrap();
    let file = fs::File::options().write(true).open(same.join("run")).unwrap();
    file.set_modified(own.modified().unwrap()).unwrap();
    fixture.build("FROM scratch\nCOPY . /\n").await.0.unwrap();
    assert_eq!(fixture.read("app:1", "same/run").await.as_deref(), Some("honest"));
    assert_eq!(
        fs::metadata(app.join("run")).unwrap().nlink(),
        1,
        "a hard link would let the file's owner modify the layer"
    );
}

#[tokio::test]
async fn copies_hard_links_in_any_order() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write("b", "text");
    fs::hard_link(fixture.context().join("b"), fixture.context().join("a")).unwrap();
    fixture.build("FROM scratch\nCOPY b a /dir/\n").await.0.unwrap();
    assert_eq!(fixture.read("app:1", "dir/a").await.as_deref(), Some("text"));
}

#[tokio::test]
async fn overwriting_hard_link_leaves_other_links_unchanged() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write("one/a", "one");
    for name in ["b", "c"] {
        fs::hard_link(fixture.context().join("one/a"), fixture.context().join("one").join(name))
            .unwrap();
    }
    fixture.write("two/a", "two");
    fixture.build("FROM scratch\nCOPY one two /dir/\n").await.0.unwrap();
    for (name, text) in [("a", "two"), ("b", "one"), ("c", "one")] {
        assert_eq!(
            fixture.read("app:1", &format!("dir/{name}")).await.as_deref(),
            Some(text),
            "{name}"
        );
    }
}

#[tokio::test]
async fn holes_of_a_copied_file_stay_holes() {
    use std::os::unix::fs::{FileExt as _, MetadataExt as _};
    let Some(fixture) = Fixture::new().await else { return };
    let disk = fs::File::create(fixture.context().join("disk")).unwrap();
    disk.write_all_at(b"data", 5 << 20).unwrap();
    disk.set_len(32 << 20).unwrap();
    fixture.build("FROM scratch\nCOPY disk /\n").await.0.unwrap();
    let image = fixture.store.resolve("app:1").await.unwrap().unwrap();
    let copy =
        fixture.store.prepare_snapshot("look", &image).await.unwrap().lower.remove(0).join("disk");
    let found = fs::metadata(&copy).unwrap();
    assert!(found.blocks() <= disk.metadata().unwrap().blocks() + 64, "{found:?}");
    assert!(fs::read(copy).unwrap() == fs::read(fixture.context().join("disk")).unwrap());
    fixture.store.remove_snapshot("look").await.unwrap();
}

#[tokio::test]
async fn stale_cached_hash_cannot_poison_layer() {
    let Some(fixture) = Fixture::new().await else { return };
    let path = fixture.context().join("app");
    fixture.write("app", "GOOD");
    let sum =
        hash_cache::hash_content(&fs::File::open(&path).unwrap(), &CancelToken::default()).unwrap();
    fixture.write("app", "EVIL");
    let identity = hash_cache::FileVersion::from_stat(&rustix::fs::stat(&path).unwrap());
    fixture.builder.shared.hashes.insert(identity, sum);
    let dockerfile = "FROM scratch\nCOPY app /\n";
    let error = fixture.build(dockerfile).await.0.unwrap_err();
    assert!(error.to_string().contains("changed while it was being copied"), "{error}");
    fixture.build(dockerfile).await.0.unwrap();
    assert_eq!(fixture.read("app:1", "app").await.as_deref(), Some("EVIL"));
}

#[tokio::test]
async fn sparse_file_larger_than_disk_fails_immediately() {
    let Some(fixture) = Fixture::new().await else { return };
    let error = fixture.build("FROM scratch\nRUN hole big 15000000000000\n").await.0.unwrap_err();
    let error = error.to_string();
    assert!(error.contains("\"big\"") && error.contains("larger than the disk"), "{error}");
}

#[tokio::test]
async fn layer_hashing_can_be_cancelled() {
    let Some(fixture) = Fixture::new().await else { return };
    let files = fixture.dir.path().join("store/tmp/own");
    fs::create_dir(&files).unwrap();
    fs::write(files.join("a"), "a").unwrap();
    let store = &fixture.store.inner;
    let (name, _lease) = store.adopt_layer(&files).unwrap();
    assert!(store.hash_layer(&name, || false).is_err());
    assert!(store.hash_layer(&name, || true).is_ok());
}

#[tokio::test]
async fn cache_mount_id_is_part_of_cache_key() {
    let Some(fixture) = Fixture::new().await else { return };
    let file =
        |id: &str| format!("FROM scratch\nRUN --mount=type=cache,id={id},target=/c write a b\n");
    for (id, runs) in [("own", 1), ("others", 1), ("own", 0)] {
        fixture.build(&file(id)).await.0.unwrap();
        assert_eq!(fixture.runner.take_runs().len(), runs, "{id}");
    }
}

#[tokio::test]
async fn all_mount_options_are_part_of_cache_key() {
    let Some(fixture) = Fixture::new().await else { return };
    for mount in [
        "tmpfs,target=/w",
        "tmpfs,target=/w,size=4096",
        "ssh",
        "ssh,target=/etc/passwd",
        "secret,id=s",
        "secret,id=s,mode=0444",
        "cache,target=/c",
        "cache,target=/c,ro",
    ] {
        fixture
            .build(&format!("FROM scratch\nRUN --mount=type={mount} write a b\n"))
            .await
            .0
            .unwrap();
        assert_eq!(fixture.runner.take_runs().len(), 1, "{mount}");
    }
}

#[tokio::test]
async fn archive_is_cached_by_extracted_result() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(4);
    header.set_mode(0o4777);
    archive.append_data(&mut header, "tool", &b"tool"[..]).unwrap();
    let bytes = archive.into_inner().unwrap();
    fs::write(fixture.context().join("app.tar"), &bytes).unwrap();
    fs::write(fixture.context().join("app"), &bytes).unwrap();
    let mut layers = std::collections::BTreeSet::new();
    for add in ["app.tar /o/", "--chown=5:5 app.tar /o/", "app.tar /app"] {
        fixture.build(&format!("FROM scratch\nADD {add}\n")).await.0.unwrap();
        let image = fixture.store.resolve("app:1").await.unwrap().unwrap();
        assert!(layers.insert(image.layers.clone()), "{add}");
    }
    // An identical archive under another name hits the cache.
    let (done, captured) = fixture.build("FROM scratch\nADD app /o/\n").await;
    done.unwrap();
    assert_eq!(captured.count(State::Cached), 1, "{captured:?}");
}

#[tokio::test]
async fn extracts_all_compression_formats() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(4);
    header.set_mode(0o755);
    archive.append_data(&mut header, "tool", &b"tool"[..]).unwrap();
    fs::write(fixture.context().join("app.tar"), archive.into_inner().unwrap()).unwrap();
    for program in ["cat", "gzip", "bzip2", "xz", "zstd"] {
        let plain = fs::File::open(fixture.context().join("app.tar")).unwrap();
        let packed = std::process::Command::new(program).stdin(plain).output().unwrap();
        assert!(packed.status.success(), "{program}: {packed:?}");
        fs::write(fixture.context().join("app"), packed.stdout).unwrap();
        fixture.build(&format!("FROM scratch\nADD app /{program}/\n")).await.0.unwrap();
        let tool = fixture.read("app:1", &format!("{program}/tool")).await;
        assert_eq!(tool.as_deref(), Some("tool"), "{program}");
    }
}

#[tokio::test]
async fn archive_entries_replace_existing_files_of_any_type() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut archive = tar::Builder::new(Vec::new());
    for path in ["a", "b/c"] {
        let mut header = tar::Header::new_gnu();
        header.set_size(4);
        header.set_mode(0o644);
        archive.append_data(&mut header, path, &b"text"[..]).unwrap();
    }
    fs::write(fixture.context().join("app.tar"), archive.into_inner().unwrap()).unwrap();
    let base = "FROM scratch\nRUN write a/x 1 && write b 1\n";
    fixture.build(&format!("{base}ADD app.tar /\n")).await.0.unwrap();
    for path in ["a", "b/c"] {
        assert_eq!(fixture.read("app:1", path).await.as_deref(), Some("text"), "{path}");
    }
    fixture.write("b/c", "text");
    let error = fixture.build(&format!("{base}COPY b /b\n")).await.0.unwrap_err();
    assert!(error.to_string().contains("cannot replace file"), "{error}");
}

#[tokio::test]
async fn peer_copy_of_layer_is_evicted_and_recreated() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write("file", "text");
    fixture.build("FROM scratch\nCOPY file /\n").await.0.unwrap();
    let image = fixture.store.resolve("app:1").await.unwrap().unwrap();
    let (layer, content) = (&image.layers[0], &fixture.store.inner.content);
    for _ in 0..2 {
        let blob = fixture.store.open_blob(layer).await.unwrap().unwrap();
        assert!(content.has_blob(layer));
        assert_eq!(content.evict_packed_blobs(), blob.size());
        assert!(!content.has_blob(layer));
    }
}
