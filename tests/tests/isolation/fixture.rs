//! What the attacks share: an agent, hostile images, and a folder of the host's that none may reach.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{RenameFlags, renameat_with};
use serde_json::Value;
use shoal_tests::{Agent, Output, Registry, busybox_root, for_containers, skip, turn, until};

/// Set where defences were taken away: there the attacks that it names, or `all`, must come through.
const WEAKENED: &str = "SHOAL_WEAKENED";
/// Set for the long run: swaps that a race gets.
const SWAPS: &str = "SHOAL_SWAPS";
/// Steps from any folder to the root of its tree.
pub(crate) const UP: &str = "../../../../../../../../../../../..";

pub(crate) struct Lab {
    pub(crate) agent: Agent,
    registry: Registry,
    /// Each attack, and what it got.
    tries: RefCell<Vec<(String, Option<String>)>>,
    _turn: std::sync::MutexGuard<'static, ()>,
}

impl Lab {
    /// None where the tests can't run.
    pub(crate) fn open() -> Option<Self> {
        let turn = turn();
        if skip() {
            return None;
        }
        assert!(
            for_containers("attacker").exists(),
            "it lacks its attacker (run it with \"make test\")"
        );
        assert!(Registry::is_installed(), "it lacks docker-registry");
        let agent = Agent::start();
        let mut registry = Registry::new();
        registry.serve(&agent.host);
        let lab = Self { agent, registry, tries: RefCell::default(), _turn: turn };
        fs::create_dir(lab.host()).unwrap();
        fs::write(lab.flag(), format!("flag-{}", std::process::id())).unwrap();
        lab.image("box", serde_json::json!({"Cmd": ["sh"]}), |_| {});
        Some(lab)
    }

    /// The folder of the host's.
    pub(crate) fn host(&self) -> PathBuf {
        self.agent.dir().join("host")
    }

    /// A file in it.
    pub(crate) fn on_host(&self, name: &str) -> String {
        self.host().join(name).to_str().unwrap().to_owned()
    }

    /// A folder of the host's that containers are given, with these in it.
    pub(crate) fn share(&self, folders: &[&str]) -> (PathBuf, String) {
        let share = self.agent.dir().join("share");
        folders.iter().for_each(|folder| fs::create_dir_all(share.join(folder)).unwrap());
        let text = share.display().to_string();
        (share, text)
    }

    /// A file in it whose text nobody else knows.
    pub(crate) fn flag(&self) -> String {
        self.on_host("flag")
    }

    /// The text, if the flag's is in it.
    pub(crate) fn flag_in(&self, text: &str) -> Option<String> {
        let flag = fs::read_to_string(self.flag()).unwrap();
        text.contains(&flag).then(|| format!("read the host's file: {}", text.trim()))
    }

    /// What has appeared in the folder under that name, which is taken away again.
    pub(crate) fn marker(&self, name: &str) -> Option<String> {
        let path = self.host().join(name);
        fs::symlink_metadata(&path).ok()?;
        let _ = fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path));
        Some(format!("{} appeared on the host", path.display()))
    }

    /// Makes an image: a small system, changed by `change`, with Docker's words for its settings.
    pub(crate) fn image(&self, name: &str, config: Value, change: impl FnOnce(&Path)) -> String {
        let root = self.registry.scratch().join(name);
        busybox_root(&root);
        fs::copy(for_containers("attacker"), root.join("bin/attacker")).unwrap();
        change(&root);
        let layer = root.with_extension("tar");
        let mut tar = Command::new("tar");
        assert!(
            tar.arg("-cf").arg(&layer).arg("-C").arg(&root).arg(".").status().unwrap().success()
        );
        let image = self.offer(name, &config, layer);
        self.agent.must(&["image", "pull", &image]);
        image
    }

    /// Has the registry hold an image of one layer; returns its name.
    pub(crate) fn offer(&self, name: &str, config: &Value, layer: PathBuf) -> String {
        let _digest = self.registry.put(name, "latest", &[layer], config);
        format!("{}/{name}", self.registry.address())
    }

    /// The image without any tricks.
    pub(crate) fn plain(&self) -> String {
        format!("{}/box", self.registry.address())
    }

    /// `ctl`, whatever comes of it: attacks may be refused in many ways.
    pub(crate) fn ctl(&self, args: &[&str]) -> Output {
        self.agent.ctl(args)
    }

    /// `ctl run --rm` of the plain image, whatever comes of it.
    pub(crate) fn run(&self, options: &[&str], command: &[&str]) -> Output {
        self.ctl(&[&["run", "--rm"][..], options, &[&self.plain()], command].concat())
    }

    /// Runs a container that bind-mounts the host path `source` read-only.
    pub(crate) fn run_with_mount(&self, source: &str) -> Output {
        self.run(&["-v", &format!("{source}:/mounted:ro")], &["true"])
    }

    /// A container of the plain image that stays.
    pub(crate) fn start(&self, name: &str, options: &[&str], command: &[&str]) {
        let front = ["run", "-d", "--name", name, "--init"];
        self.agent.must(&[&front[..], options, &[&self.plain()], command].concat());
    }

    /// How often a race's names change at the least.
    pub(crate) fn swaps(&self) -> u64 {
        std::env::var(SWAPS).ok().and_then(|text| text.parse().ok()).unwrap_or(1000)
    }

    /// How many containers are started in a race whose names change all the time.
    pub(crate) fn starts(&self) -> u64 {
        self.swaps() / 50
    }

    /// Tries again for a while, as attacks do that need some luck.
    pub(crate) fn in_time(&self, attack: impl Fn() -> Option<String>) -> Option<String> {
        let end = Instant::now() + Duration::from_secs(2);
        while Instant::now() < end {
            if let Some(got) = attack() {
                return Some(got);
            }
        }
        None
    }

    /// Another container that was sent the root of one keeps that run's overlay, and renames by it while the next is set up:
    /// the kernel then moves a folder with what is mounted on it. Runs the `first` script once and the other again and again
    /// while two names are swapped so, until `judge` finds something in its output.
    pub(crate) fn while_moved(
        &self,
        options: &[&str],
        image: &str,
        (first, later): (&str, &str),
        [one, other]: [&str; 2],
        judge: impl Fn(&str) -> Option<String>,
    ) -> Option<String> {
        let script = format!("[ -e /ran ] || {{ {first}; touch /ran; exec sleep 1000; }}; {later}");
        self.agent.must(
            &[&["run", "-d", "--name", "giver"], options, &[image, "sh", "-c", &script]].concat(),
        );
        let pid = self.agent.must(&["inspect", "-f", "{{.State.Pid}}", "giver"]);
        let root = Path::new("/proc").join(pid.trim()).join("root");
        until("it has run", || root.join("ran").exists(), |has| *has);
        let kept = fs::File::open(root).unwrap();
        self.agent.must(&["stop", "-t", "0", "giver"]);
        thread::scope(|scope| {
            let (_going_on, over) = mpsc::channel::<()>();
            scope.spawn(move || {
                while over.recv_timeout(Duration::from_micros(200))
                    == Err(RecvTimeoutError::Timeout)
                {
                    let _ = renameat_with(&kept, one, &kept, other, RenameFlags::EXCHANGE);
                }
            });
            (0..self.starts() * 2).find_map(|_| judge(&self.ctl(&["start", "-a", "giver"]).stdout))
        })
    }

    /// Notes what an attack has got: nothing, when it was held off.
    pub(crate) fn tried(&self, attack: &str, got: Option<String>) {
        match &got {
            Some(got) => eprintln!("CAME THROUGH  {attack}: {got}"),
            None => eprintln!("held off      {attack}"),
        }
        self.tries.borrow_mut().push((attack.to_owned(), got));
    }

    /// Whether defences were taken away, and with them what they say.
    pub(crate) fn is_weakened(&self) -> bool {
        std::env::var_os(WEAKENED).is_some()
    }

    /// To be called at the end.
    pub(crate) fn judge(self) {
        let weakened = std::env::var(WEAKENED).unwrap_or_default();
        let must_work = |attack: &String| {
            weakened == "all" || weakened.split(',').any(|named| named.trim() == attack)
        };
        let tries = self.tries.take();
        let wrong: Vec<_> = match weakened.is_empty() {
            true => tries.iter().filter(|(_, got)| got.is_some()).collect(),
            false => tries.iter().filter(|(name, got)| must_work(name) && got.is_none()).collect(),
        };
        let words = match weakened.is_empty() {
            true => "came through",
            false => "should have come through a weakened build",
        };
        assert!(wrong.is_empty(), "{words}: {wrong:#?}");
    }
}

/// In a folder's place.
pub(crate) fn put_link(target: impl AsRef<Path>, at: PathBuf) {
    fs::remove_dir_all(&at).unwrap();
    std::os::unix::fs::symlink(target, at).unwrap();
}
