//! Shared fixture for attacks: an agent, malicious images, and a host directory that must stay
//! unreachable.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{RenameFlags, renameat_with};
use serde_json::Value;
use shoal_tests::{
    Agent, Output, Registry, busybox_root, serial_guard, skip, test_artifact, until,
};

/// Environment variable set for builds with defenses removed. It names the attacks that must
/// succeed, or `all`.
const WEAKENED: &str = "SHOAL_WEAKENED";
/// Environment variable that overrides the number of swaps per race, for long runs.
const SWAPS: &str = "SHOAL_SWAPS";
/// Relative path from any directory up to its filesystem root.
pub(crate) const UP: &str = "../../../../../../../../../../../..";

pub(crate) struct Lab {
    pub(crate) agent: Agent,
    registry: Registry,
    /// Each attack's name, with evidence if it succeeded.
    attempts: RefCell<Vec<(String, Option<String>)>>,
    _permit: parking_lot::MutexGuard<'static, ()>,
}

impl Lab {
    /// Creates the fixture, or returns `None` if the tests must be skipped.
    pub(crate) fn open() -> Option<Self> {
        Self::with_config("")
    }

    /// Creates the fixture for attacks that only `strict-mounts` prevents.
    pub(crate) fn strict() -> Option<Self> {
        Self::with_config("strict-mounts = true")
    }

    fn with_config(config: &str) -> Option<Self> {
        let turn = serial_guard();
        if skip() {
            return None;
        }
        assert!(
            test_artifact("attacker").exists(),
            "the attacker binary is missing; run the tests with \"make test\""
        );
        assert!(Registry::is_installed(), "docker-registry is not installed");
        let mut agent = Agent::prepare();
        agent.write_config(config);
        agent.restart();
        let mut registry = Registry::new();
        registry.serve(&agent.host);
        let lab = Self { agent, registry, attempts: RefCell::default(), _permit: turn };
        fs::create_dir(lab.host()).unwrap();
        fs::write(lab.flag(), format!("flag-{}", std::process::id())).unwrap();
        lab.image("box", serde_json::json!({"Cmd": ["sh"]}), |_| {});
        Some(lab)
    }

    /// Returns the protected host directory.
    pub(crate) fn host(&self) -> PathBuf {
        self.agent.dir().join("host")
    }

    /// Returns the path of `name` in the protected host directory.
    pub(crate) fn on_host(&self, name: &str) -> String {
        self.host().join(name).to_str().unwrap().to_owned()
    }

    /// Creates a host directory for bind mounts, with the given subdirectories.
    pub(crate) fn share(&self, dirs: &[&str]) -> (PathBuf, String) {
        let share = self.agent.dir().join("share");
        dirs.iter().for_each(|dir| fs::create_dir_all(share.join(dir)).unwrap());
        let text = share.display().to_string();
        (share, text)
    }

    /// Returns the path of the secret file that attacks try to read.
    pub(crate) fn flag(&self) -> String {
        self.on_host("flag")
    }

    /// Returns evidence if `text` contains the flag.
    pub(crate) fn flag_in(&self, text: &str) -> Option<String> {
        let flag = fs::read_to_string(self.flag()).unwrap();
        text.contains(&flag).then(|| format!("read the host's file: {}", text.trim()))
    }

    /// Returns evidence if an attack created `name` in the protected directory, and removes it.
    pub(crate) fn marker(&self, name: &str) -> Option<String> {
        let path = self.host().join(name);
        fs::symlink_metadata(&path).ok()?;
        let _ = fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path));
        Some(format!("{} appeared on the host", path.display()))
    }

    /// Creates and pulls a busybox image, with its rootfs modified by `change` and `config` as its
    /// Docker image configuration.
    pub(crate) fn image(&self, name: &str, config: Value, change: impl FnOnce(&Path)) -> String {
        let root = self.registry.scratch().join(name);
        busybox_root(&root);
        fs::copy(test_artifact("attacker"), root.join("bin/attacker")).unwrap();
        change(&root);
        let layer = root.with_extension("tar");
        let mut tar = Command::new("tar");
        assert!(
            tar.arg("-cf").arg(&layer).arg("-C").arg(&root).arg(".").status().unwrap().success()
        );
        let image = self.publish(name, &config, layer);
        self.agent.must(&["image", "pull", &image]);
        image
    }

    /// Adds a single-layer image to the registry and returns its name.
    pub(crate) fn publish(&self, name: &str, config: &Value, layer: PathBuf) -> String {
        let _digest = self.registry.put(name, "latest", &[layer], config);
        format!("{}/{name}", self.registry.address())
    }

    /// Returns the name of the unmodified base image.
    pub(crate) fn base_image(&self) -> String {
        format!("{}/box", self.registry.address())
    }

    /// Runs `ctl` without checking the result, since attacks can be rejected in many ways.
    pub(crate) fn ctl(&self, args: &[&str]) -> Output {
        self.agent.ctl(args)
    }

    /// Runs `ctl run --rm` on the base image without checking the result.
    pub(crate) fn run(&self, options: &[&str], command: &[&str]) -> Output {
        self.ctl(&[&["run", "--rm"][..], options, &[&self.base_image()], command].concat())
    }

    /// Runs a container that bind-mounts the host path `source` read-only.
    pub(crate) fn run_with_mount(&self, source: &str) -> Output {
        self.run(&["-v", &format!("{source}:/mounted:ro")], &["true"])
    }

    /// Starts a detached container from the base image.
    pub(crate) fn start(&self, name: &str, options: &[&str], command: &[&str]) {
        let front = ["run", "-d", "--name", name, "--init"];
        self.agent.must(&[&front[..], options, &[&self.base_image()], command].concat());
    }

    /// Returns the minimum number of path swaps per race.
    pub(crate) fn swaps(&self) -> u64 {
        std::env::var(SWAPS).ok().and_then(|text| text.parse().ok()).unwrap_or(1000)
    }

    /// Returns the number of containers to start in a race with continuous swapping.
    pub(crate) fn starts(&self) -> u64 {
        self.swaps() / 50
    }

    /// Retries a probabilistic attack for up to two seconds.
    pub(crate) fn retry(&self, attack: impl Fn() -> Option<String>) -> Option<String> {
        let end = Instant::now() + Duration::from_secs(2);
        while Instant::now() < end {
            if let Some(evidence) = attack() {
                return Some(evidence);
            }
        }
        None
    }

    /// Races container setup against renames made through the previous run's overlay mount.
    ///
    /// A process that holds a descriptor for a container's rootfs keeps that overlay alive.
    /// Renaming through it moves a directory along with its mounts. This runs `first` once, then
    /// runs `later` repeatedly while swapping the two paths, until `find_evidence` finds evidence
    /// in the output.
    pub(crate) fn race_overlay_rename(
        &self,
        options: &[&str],
        image: &str,
        (first, later): (&str, &str),
        [path, other]: [&str; 2],
        find_evidence: impl Fn(&str) -> Option<String>,
    ) -> Option<String> {
        let script = format!("[ -e /ran ] || {{ {first}; touch /ran; exec sleep 1000; }}; {later}");
        self.agent.must(
            &[&["run", "-d", "--name", "racer"], options, &[image, "sh", "-c", &script]].concat(),
        );
        let pid = self.agent.must(&["inspect", "-f", "{{.State.Pid}}", "racer"]);
        let root = Path::new("/proc").join(pid.trim()).join("root");
        until("the first script has run", || root.join("ran").exists(), |has| *has);
        let old_root = fs::File::open(root).unwrap();
        self.agent.must(&["stop", "-t", "0", "racer"]);
        thread::scope(|scope| {
            let (_going_on, over) = mpsc::channel::<()>();
            scope.spawn(move || {
                while over.recv_timeout(Duration::from_micros(200))
                    == Err(RecvTimeoutError::Timeout)
                {
                    let _ = renameat_with(&old_root, path, &old_root, other, RenameFlags::EXCHANGE);
                }
            });
            (0..self.starts() * 2)
                .find_map(|_| find_evidence(&self.ctl(&["start", "-a", "racer"]).stdout))
        })
    }

    /// Records an attack's result: evidence of success, or `None` if it was blocked.
    pub(crate) fn record(&self, attack: &str, evidence: Option<String>) {
        match &evidence {
            Some(evidence) => eprintln!("SUCCEEDED  {attack}: {evidence}"),
            None => eprintln!("blocked    {attack}"),
        }
        self.attempts.borrow_mut().push((attack.to_owned(), evidence));
    }

    /// Returns whether this build has defenses, and thus their error messages, removed.
    pub(crate) fn is_weakened(&self) -> bool {
        std::env::var_os(WEAKENED).is_some()
    }

    /// Returns whether the build has its defenses, and records a skip if it does not. Use this in
    /// a test that no patch in tests/weakened is known to break.
    pub(crate) fn has_defenses(&self) -> bool {
        if self.is_weakened() {
            shoal_prereq::skip("checks only the real build");
        }
        !self.is_weakened()
    }

    /// Asserts that every attack was blocked or, in a weakened build, that the named attacks
    /// succeeded. Call this at the end of each test.
    pub(crate) fn assert_outcomes(self) {
        let weakened = std::env::var(WEAKENED).unwrap_or_default();
        let must_work = |attack: &String| {
            weakened == "all" || weakened.split(',').any(|named| named.trim() == attack)
        };
        let attempts = self.attempts.take();
        let wrong: Vec<_> = match weakened.is_empty() {
            true => attempts.iter().filter(|(_, evidence)| evidence.is_some()).collect(),
            false => attempts
                .iter()
                .filter(|(name, evidence)| must_work(name) && evidence.is_none())
                .collect(),
        };
        let message = match weakened.is_empty() {
            true => "these attacks succeeded",
            false => "these attacks should succeed against a weakened build",
        };
        assert!(wrong.is_empty(), "{message}: {wrong:#?}");
    }
}

/// Replaces the directory `at` with a symlink.
pub(crate) fn replace_with_symlink(target: impl AsRef<Path>, at: PathBuf) {
    fs::remove_dir_all(&at).unwrap();
    std::os::unix::fs::symlink(target, at).unwrap();
}
