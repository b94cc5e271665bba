//! Test fixture: a directory with a busybox rootfs, a runtime, and helpers for both.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use shoal_runtime::spec::{self, ContainerOptions};
use shoal_runtime::{
    CreateRequest, ExitStatus, LogConfig, LogQuery, LogReader, LogStep, Rootfs, Runtime,
    RuntimeConfig,
};

use super::BUSYBOX;

pub(super) struct Fixture {
    pub(super) dir: FixtureDir,
    pub(super) runtime: Runtime,
    pub(super) tokio: LazyLock<tokio::runtime::Runtime>,
    pub(super) parent: String,
}

/// The fixture's directory, either temporary or inherited from the parent process.
pub(super) enum FixtureDir {
    Temporary(tempfile::TempDir),
    Inherited(PathBuf),
}

impl FixtureDir {
    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Temporary(dir) => dir.path(),
            Self::Inherited(path) => path,
        }
    }
}

impl Fixture {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        create_image(&dir.path().join("image"));
        let parent = format!("shoal-test-{}", std::process::id());
        Self::with(FixtureDir::Temporary(dir), parent)
    }

    pub(super) fn at(dir: &Path, parent: &str) -> Self {
        Self::with(FixtureDir::Inherited(dir.to_owned()), parent.to_owned())
    }

    pub(super) fn with(dir: FixtureDir, parent: String) -> Self {
        let runtime = open(dir.path(), &parent);
        Self { dir, runtime, tokio: LazyLock::new(tokio_runtime), parent }
    }

    pub(super) fn request(
        &self,
        id: &str,
        args: &[&str],
        change: impl FnOnce(&mut ContainerOptions),
    ) -> CreateRequest {
        let layer = self.dir.path().join("layers").join(id);
        let (upper, work) = (layer.join("upper"), layer.join("work"));
        fs::create_dir_all(&upper).unwrap();
        fs::create_dir_all(&work).unwrap();
        let mut options = ContainerOptions {
            args: args.iter().map(|&arg| arg.to_owned()).collect(),
            hostname: "boxed".to_owned(),
            ..ContainerOptions::default()
        };
        change(&mut options);
        CreateRequest {
            spec: spec::build(options).unwrap(),
            rootfs: Rootfs::Overlay {
                lower: vec![self.dir.path().join("image")],
                upper,
                work,
                is_volatile: false,
            },
            log: LogConfig { path: self.log(id), max_size: 1 << 20, max_files: 3 },
            user: String::new(),
            secret_env: None,
            held_socket: None,
            additional_groups: Vec::new(),
            capabilities: shoal_runtime::security::capability::set(&[], &[]).unwrap(),
            seccomp: shoal_runtime::Seccomp::Default,
            init: false,
            streams: shoal_runtime::Streams::default(),
            namespaces: shoal_runtime::Namespaces::default(),
            apparmor: shoal_runtime::AppArmor::default(),
            label: String::new(),
            cgroup_parent: String::new(),
            nested_in: None,
        }
    }

    pub(super) fn log(&self, id: &str) -> PathBuf {
        self.dir.path().join(format!("{id}.log"))
    }

    pub(super) fn start(&self, id: &str, request: CreateRequest) {
        self.runtime.create(id, request).unwrap();
        self.runtime.start(id).unwrap();
    }

    pub(super) fn wait(&self, id: &str) -> ExitStatus {
        let waited = self.tokio.block_on(async {
            tokio::time::timeout(Duration::from_secs(20), self.runtime.wait(id)).await
        });
        waited.expect("container should exit").unwrap().expect("exit status should be recorded")
    }

    pub(super) fn output(&self, id: &str) -> String {
        let mut reader = LogReader::open(&self.log(id), LogQuery::default()).unwrap();
        let mut output = String::new();
        loop {
            match reader.step().unwrap() {
                LogStep::Entry(entry) => {
                    output += &format!("{}\n", String::from_utf8_lossy(&entry.line))
                }
                LogStep::Skipped => {}
                LogStep::End => return output,
            }
        }
    }

    /// Runs a shell command in a container and returns its exit code and output.
    pub(super) fn sh(&self, line: &str, change: impl FnOnce(&mut CreateRequest)) -> (i32, String) {
        let mut request = self.request("sh", &["sh", "-c", line], |_| {});
        change(&mut request);
        let _ = fs::remove_file(self.log("sh"));
        self.start("sh", request);
        let exit = self.wait("sh");
        self.runtime.delete("sh").unwrap();
        (exit.code, self.output("sh"))
    }

    pub(super) fn clean_up(self) -> bool {
        for id in self.runtime.list().unwrap() {
            self.runtime.delete(&id).unwrap();
        }
        self.runtime.close();
        let groups = cgroups_named(&self.parent);
        // A shim may linger briefly after reporting the exit.
        let deadline = Instant::now() + Duration::from_secs(10);
        while !shims_in(self.dir.path()).is_empty() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
        let left = shims_in(self.dir.path());
        if !groups.is_empty() || !left.is_empty() {
            eprintln!("left over: {groups:?} {left:?}");
        }
        groups.is_empty() && left.is_empty()
    }
}

pub(super) fn tokio_runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(2).enable_all().build().unwrap()
}

pub(super) fn create_image(root: &Path) {
    for dir in ["bin", "etc", "tmp", "usr/bin"] {
        fs::create_dir_all(root.join(dir)).unwrap();
    }
    fs::copy(BUSYBOX, root.join("bin/busybox")).unwrap();
    for name in [
        "sh", "sleep", "cat", "id", "true", "false", "ps", "mount", "hostname", "ls", "chroot",
        "mknod", "dd", "kill", "touch", "env", "yes", "head", "stty", "test", "readlink", "grep",
        "tr", "rm",
    ] {
        std::os::unix::fs::symlink("busybox", root.join("bin").join(name)).unwrap();
    }
    let users = "root:x:0:0::/root:/bin/sh\nweb:x:33:34::/srv:/bin/sh\n";
    fs::write(root.join("etc/passwd"), users).unwrap();
    fs::write(root.join("etc/group"), "root:x:0:\nwww:x:34:\nlogs:x:4:web\n").unwrap();
    fs::write(root.join("bin/plain"), "not executable").unwrap();
}

pub(super) fn open(dir: &Path, parent: &str) -> Runtime {
    Runtime::open(RuntimeConfig { run_dir: dir.join("run"), cgroup_parent: parent.to_owned() })
        .unwrap()
}

pub(super) fn cgroups_named(name: &str) -> Vec<PathBuf> {
    let top = Path::new("/sys/fs/cgroup");
    // On a cgroup v2-only host, this directory is the root of the only hierarchy.
    let roots = fs::read_dir(top).unwrap().map(|entry| entry.unwrap().path());
    roots.chain([top.to_owned()]).map(|root| root.join(name)).filter(|path| path.exists()).collect()
}

pub(super) fn shims_in(dir: &Path) -> Vec<u32> {
    let marker = dir.to_string_lossy().into_owned();
    let processes = fs::read_dir("/proc").unwrap().filter_map(|entry| {
        let pid: u32 = entry.ok()?.file_name().to_str()?.parse().ok()?;
        let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let command = String::from_utf8_lossy(&command);
        (command.starts_with("shoal-shim") && command.contains(&marker)).then_some(pid)
    });
    processes.collect()
}

pub(super) fn until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}
