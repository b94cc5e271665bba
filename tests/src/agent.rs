//! A real agent on a host, and `ctl` to talk to it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use serde_json::Value;

use crate::disk::Disk;
use crate::{Host, Relay, binary, busybox_root, for_containers, hello_tar, until};

/// Agents that have imported an image, by its name: their sockets.
static IMPORTED: Mutex<BTreeMap<String, PathBuf>> = Mutex::new(BTreeMap::new());

/// What a `ctl` call came to.
#[derive(Debug, Clone)]
pub struct Output {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

/// Its containers are killed and its folders removed when it is dropped.
pub struct Agent {
    pub host: Host,
    dir: tempfile::TempDir,
    process: Option<Child>,
    /// A disk of its own.
    mounted: Option<String>,
    /// The same with blocks.
    disk: Option<Disk>,
    /// Further flags of each start.
    flags: Vec<String>,
    /// And variables.
    environment: Vec<(String, String)>,
    /// What its next start executes.
    program: PathBuf,
}

impl Agent {
    /// Starts it and waits until it answers.
    #[must_use]
    pub fn start() -> Self {
        let mut agent = Self::prepare();
        agent.restart();
        agent
    }

    /// A host and folders, without an agent yet.
    #[must_use]
    pub fn prepare() -> Self {
        Self::on(Host::new(), &[])
    }

    /// The same on a host that is there, to be started with these flags too.
    #[must_use]
    pub fn on(host: Host, flags: &[&str]) -> Self {
        let dir = tempfile::Builder::new().prefix("shoal-test-").tempdir().unwrap();
        let flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        let (environment, program) = (Vec::new(), binary("agent"));
        Self { host, dir, process: None, mounted: None, disk: None, flags, environment, program }
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Its socket for people.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir().join("run/shoal.sock")
    }

    /// Where people reach it from elsewhere, as by a socket that ssh forwards: it sees none of their files.
    #[must_use]
    pub fn from_afar(&self) -> Relay {
        Relay::start(&self.dir().join("afar.sock"), self.socket())
    }

    fn log_path(&self) -> PathBuf {
        self.dir().join("agent.log")
    }

    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// The agent's command line, with its folders.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut command = self.host.command(self.program.to_str().unwrap());
        command.arg("--data-dir").arg(self.dir().join("data"));
        command.arg("--run-dir").arg(self.dir().join("run"));
        if let Some(firewall) = firewall() {
            command.args(["--firewall", &firewall]);
        }
        if self.settings_path().exists() {
            command.arg("--config").arg(self.settings_path());
        }
        command.args(&self.flags);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    fn settings_path(&self) -> PathBuf {
        self.dir().join("agent.toml")
    }

    /// What its next start reads.
    pub fn settings(&self, text: &str) {
        fs::write(self.settings_path(), text).unwrap();
    }

    /// Gives its data folder a disk of that size.
    pub fn limit_data(&mut self, size: &str) {
        let data = self.dir().join("data");
        fs::create_dir(&data).unwrap();
        let size = format!("size={size},mode=700");
        let data = data.to_str().unwrap();
        let mut command = Command::new("mount");
        let status = command.args(["-t", "tmpfs", "-o", &size, "tmpfs", data]).status().unwrap();
        assert!(status.success());
        self.mounted = Some(data.to_owned());
    }

    /// Gives its data folder a disk with that file system, for [`Self::cut_power`].
    pub fn format_data(&mut self, file_system: &str) {
        self.disk = Some(Disk::new(file_system, &self.dir().join("data")));
    }

    /// Starts it in the same folders.
    pub fn restart(&mut self) {
        self.spawn();
        until(
            "the agent answers",
            || self.ctl(&["node", "ls"]),
            |output| output.code == 0 && output.stdout.contains("Ready"),
        );
    }

    /// The same for a worker, which does not answer for the cluster.
    pub fn restart_worker(&mut self) {
        self.spawn();
        until("the worker answers", || self.ctl(&["ps"]), |output| output.code == 0);
    }

    /// Starts it in the same folders and does not wait.
    pub fn spawn_again(&mut self) {
        self.spawn();
    }

    /// What its next start is given, in place of what its last was.
    pub fn set_flags(&mut self, flags: &[&str]) {
        self.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    }

    /// Variables of its next start.
    pub fn set_environment(&mut self, variables: &[(&str, &str)]) {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        self.environment = variables.iter().map(owned).collect();
    }

    /// Its next start is of another version: a file in the place of the one that runs.
    pub fn upgrade(&mut self) {
        let next = self.dir().join("agent");
        if !next.exists() {
            fs::copy(&self.program, &next).unwrap();
        }
        File::open(&next).unwrap().set_modified(SystemTime::now()).unwrap();
        self.program = next;
    }

    /// The processes of its proxy.
    #[must_use]
    pub fn proxies(&self) -> Vec<u32> {
        processes("shoal-proxy", &self.dir().to_string_lossy())
    }

    /// The running agent's.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.as_ref().expect("it runs").id()
    }

    fn spawn(&mut self) {
        let log = File::options().create(true).append(true).open(self.log_path()).unwrap();
        let child =
            self.command().stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        self.process = Some(child);
    }

    /// As `kill -9` or `kill` does; waits until it is gone.
    pub fn end(&mut self, signal: &str) {
        let Some(mut process) = self.process.take() else { return };
        let pid = process.id().to_string();
        Command::new("kill").args([signal, &pid]).status().unwrap();
        process.wait().unwrap();
    }

    /// The folder where its users keep their logins at registries.
    #[must_use]
    pub fn docker_config(&self) -> PathBuf {
        self.dir().join("docker")
    }

    #[must_use]
    pub fn ctl(&self, args: &[&str]) -> Output {
        self.ctl_of(&self.socket(), args)
    }

    fn ctl_of(&self, socket: &Path, args: &[&str]) -> Output {
        let socket = format!("unix://{}", socket.display());
        let output = Command::new(binary("ctl"))
            .args(["--host", &socket])
            .args(args)
            // Logins are this agent's users', and none of who runs the tests.
            .env("DOCKER_CONFIG", self.docker_config())
            .stdin(Stdio::null())
            .output()
            .unwrap();
        Output {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// A call that must succeed.
    pub fn must(&self, args: &[&str]) -> String {
        let output = self.ctl(args);
        assert_eq!(output.code, 0, "ctl {args:?}: {output:#?}\n{}", self.log());
        output.stdout
    }

    /// A command that must come to this exit code.
    pub fn ends(&self, code: i32, args: &[&str]) -> Output {
        let output = self.ctl(args);
        assert_eq!(output.code, code, "ctl {args:?}: {output:#?}\n{}", self.log());
        output
    }

    /// The example's image.
    pub fn import_hello(&self) {
        self.import("shoal-hello", &["--cmd", r#"["/hello","web"]"#], hello_tar);
    }

    /// Imports an archive, or takes the image that another agent of this program has made of it: one that is imported anew
    /// has a digest of its own.
    fn import(&self, image: &str, options: &[&str], archive: impl FnOnce() -> PathBuf) {
        let mut imported = IMPORTED.lock().unwrap_or_else(PoisonError::into_inner);
        let saved = self.dir().join("image.tar").display().to_string();
        let has_saved =
            |socket: &PathBuf| self.ctl_of(socket, &["save", "-o", &saved, image]).code == 0;
        let other = imported.get(image).filter(|socket| **socket != self.socket());
        if other.filter(|socket| socket.exists()).is_some_and(has_saved) {
            self.must(&["load", "-i", &saved]);
            return fs::remove_file(saved).unwrap();
        }
        let archive = archive().display().to_string();
        self.must(&[&["image", "import", &archive, image], options].concat());
        imported.insert(image.to_owned(), self.socket());
    }

    /// A small system: busybox with a link for each of its programs.
    pub fn import_busybox(&self) {
        self.import("busybox", &["--cmd", "[\"sh\"]"], || {
            let (root, tar) = (self.dir().join("busybox"), self.dir().join("busybox.tar"));
            busybox_root(&root);
            let mut command = Command::new("tar");
            let packed = command.arg("-cf").arg(&tar).arg("-C").arg(&root).arg(".").status();
            assert!(packed.unwrap().success());
            tar
        });
    }

    /// A program as Debian has it: one of examples/images.
    pub fn import_packed(&self, image: &str) {
        let archive = || for_containers(&format!("{image}.tar"));
        self.import(image, &["--entrypoint", r#"["/start"]"#], archive);
    }

    /// Writes a compose file and returns its path.
    #[must_use]
    pub fn file(&self, name: &str, text: &str) -> String {
        let path = self.dir().join(name);
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }

    /// Tasks of a stack that run: their ids, pids and names.
    #[must_use]
    pub fn running(&self, stack: &str) -> Vec<(String, u64, String)> {
        let output = self.ctl(&["stack", "ps", stack, "--format", "api"]);
        let tasks: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
        let mut running: Vec<(String, u64, String)> = tasks
            .as_array()
            .into_iter()
            .flatten()
            .filter(|task| task["status"]["state"] == "TASK_STATE_RUNNING")
            .map(|task| {
                let text = |value: &Value| value.as_str().unwrap_or("1").to_owned();
                let name = format!("{}.{}", text(&task["serviceName"]), text(&task["slot"]));
                let pid = task["status"]["pid"].as_u64().unwrap_or(0);
                (text(&task["id"]), pid, name)
            })
            .collect();
        running.sort();
        running
    }

    /// What the agent has left on the host: processes, cgroups, network.
    #[must_use]
    pub fn traces(&self) -> String {
        let own = self.dir().to_string_lossy().into_owned();
        let shims = processes("shoal-shim", &own).len();
        let run = self.dir().join("run/containers");
        let containers = fs::read_dir(run).map_or(0, Iterator::count);
        let cgroups = self.cgroups();
        let host = self.host.traces();
        let proxies = self.proxies().len();
        format!(
            "shims: {shims}\ncontainers: {containers}\nproxies: {proxies}\ncgroups: {cgroups:?}\n{host}"
        )
    }

    /// A reboot, as far as one can have it: no process and no run folder is left, the rest stays.
    pub fn reboot(&mut self) {
        self.end("-9");
        self.kill_containers();
        self.unmount_payloads();
        fs::remove_dir_all(self.dir().join("run")).unwrap();
        self.host = Host::new();
        self.restart();
    }

    /// A reboot after which the data folder has only what had come to its disk.
    pub fn cut_power(&mut self) {
        self.end("-9");
        let disk = self.disk.take().expect("its data folder has a disk of its own");
        self.disk = Some(disk.cut_power(|| self.kill_containers()));
        self.reboot();
    }

    /// The tmpfs for secrets, where an agent that was killed has left it.
    fn unmount_payloads(&self) {
        let payloads = self.dir().join("run/payloads");
        if payloads.exists() {
            let _ = Command::new("umount").arg("-l").arg(payloads).output();
        }
    }

    /// The groups that it has made for its containers, in all hierarchies. Other agents of the host call
    /// theirs by other folders (`Config::instance`).
    #[must_use]
    pub fn cgroups(&self) -> Vec<PathBuf> {
        let mut hasher = DefaultHasher::new();
        self.dir().join("data").hash(&mut hasher);
        let name = format!("shoal-{}", &format!("{:016x}", hasher.finish())[..6]);
        let top = PathBuf::from("/sys/fs/cgroup");
        let hierarchies = fs::read_dir(&top).into_iter().flatten().flatten();
        let roots = hierarchies.map(|entry| entry.path()).chain([top]);
        roots.map(|root| root.join(&name)).filter(|group| group.exists()).collect()
    }

    /// And with them all that outlives an agent.
    fn kill_containers(&self) {
        let own = self.dir().to_string_lossy().into_owned();
        for name in ["shoal-shim", "shoal-proxy"] {
            for pid in processes(name, &own) {
                // It may have ended by itself.
                let _ = Command::new("kill").args(["-9", &pid.to_string()]).output();
            }
            until("none is left", || processes(name, &own), Vec::is_empty);
        }
    }
}

/// Those of that name whose folder is below that one.
fn processes(name: &str, folder: &str) -> Vec<u32> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let found = entries.filter_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let command = fs::read(entry.path().join("cmdline")).ok()?;
        let command = String::from_utf8_lossy(&command);
        (command.starts_with(name) && command.contains(folder)).then_some(pid)
    });
    found.collect()
}

impl Drop for Agent {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the agent's log:\n{}", self.log());
        }
        // Containers first by the agent itself, which also takes their cgroups away.
        for container in self.ctl(&["ps", "-aq", "--no-trunc"]).stdout.lines() {
            let _ = self.ctl(&["rm", "-f", container]);
        }
        for stack in self.ctl(&["--stale", "stack", "ls", "-q"]).stdout.lines() {
            let _ = self.ctl(&["stack", "rm", stack]);
        }
        for service in self.ctl(&["--stale", "service", "ls", "-q"]).stdout.lines() {
            let _ = self.ctl(&["service", "rm", "--detach", service]);
        }
        self.end("-TERM");
        self.kill_containers();
        self.unmount_payloads();
        for group in self.cgroups() {
            for entry in fs::read_dir(&group).into_iter().flatten().flatten() {
                // Files go with their folder.
                let _ = fs::remove_dir(entry.path());
            }
            let _ = fs::remove_dir(group);
        }
        self.disk = None;
        if let Some(data) = &self.mounted {
            let _ = Command::new("umount").args(["-l", data]).status();
        }
    }
}

/// What the agents make their rules with, where that is not their own choice: `SHOAL_TEST_FIREWALL`.
#[must_use]
pub fn firewall() -> Option<String> {
    std::env::var("SHOAL_TEST_FIREWALL").ok()
}
