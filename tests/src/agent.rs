//! Runs a real agent on a test host and drives it with `ctl`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::SystemTime;

use parking_lot::Mutex;

use crate::api_client::running_tasks;
use crate::disk::Disk;
use crate::private_files::PrivateFiles;
use crate::{
    BackgroundProcess, Host, Relay, binary, busybox_root, hello_tar, teardown, test_artifact, until,
};

/// Maps each image name to the socket of an agent that has imported the image.
static IMPORTED: Mutex<BTreeMap<String, PathBuf>> = Mutex::new(BTreeMap::new());

/// Exit code and output of a `ctl` invocation.
#[derive(Debug, Clone)]
pub struct Output {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    /// Runs `command` to completion, without input.
    pub fn of(command: &mut Command) -> Self {
        let output = command.stdin(Stdio::null()).output().unwrap();
        Self {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

/// An agent under test. Dropping it kills its containers, removes its directories and checks its
/// log (see [`Self::allow_error`]).
pub struct Agent {
    pub host: Host,
    dir: tempfile::TempDir,
    process: Option<Child>,
    /// Loop device that backs the data directory, if any.
    disk: Option<Disk>,
    /// Mount namespace of the agent and `ctl`, if the node has its own `/srv`.
    private_files: Option<PrivateFiles>,
    /// Extra flags passed on every start.
    flags: Vec<String>,
    /// Extra environment variables set on every start.
    environment: Vec<(String, String)>,
    /// Binary to execute on the next start.
    program: PathBuf,
    /// Binary that [`Self::ctl`] runs.
    ctl: PathBuf,
    /// See [`Self::allow_error`].
    allowed_errors: Mutex<Vec<&'static str>>,
}

impl Agent {
    /// Starts an agent and waits until it is ready.
    #[must_use]
    pub fn start() -> Self {
        let mut agent = Self::prepare();
        agent.restart();
        agent
    }

    /// Creates a host and directories without starting the agent.
    #[must_use]
    pub fn prepare() -> Self {
        Self::on(Host::new(), &[])
    }

    /// Prepares an agent with extra `flags` on an existing host, without starting it.
    #[must_use]
    pub fn on(host: Host, flags: &[&str]) -> Self {
        let dir = tempfile::Builder::new().prefix("shoal-test-").tempdir().unwrap();
        let flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        let (environment, program) = (Vec::new(), stripped_agent());
        Self {
            host,
            dir,
            process: None,
            disk: None,
            private_files: None,
            flags,
            environment,
            program,
            ctl: binary("ctl"),
            allowed_errors: Mutex::default(),
        }
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the path of the API socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir().join("run/shoal.sock")
    }

    /// Starts a relay that simulates an SSH-forwarded socket. The agent cannot access the files of
    /// clients that connect through it.
    #[must_use]
    pub fn remote_relay(&self) -> Relay {
        Relay::start(&self.dir().join("afar.sock"), self.socket())
    }

    fn log_path(&self) -> PathBuf {
        self.dir().join("agent.log")
    }

    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Gives the node its own `/srv`, for both the agent and `ctl`. Call it before the first start,
    /// and after [`Self::limit_data`] or [`Self::format_data`], because the node does not see later
    /// mounts.
    pub fn separate_files(&mut self) {
        self.private_files = Some(PrivateFiles::new(&self.host_path("/srv")));
    }

    /// Returns the location at which the test can access `path`, which is in the node's own `/srv`.
    #[must_use]
    pub fn host_path(&self, path: &str) -> PathBuf {
        self.dir().join("srv").join(Path::new(path).strip_prefix("/srv").unwrap())
    }

    /// Creates a command that runs with the node's network and mounts.
    #[must_use]
    pub fn on_node(&self, program: &str) -> Command {
        let Some(files) = &self.private_files else { return self.host.command(program) };
        let mut command = self.host.command("nsenter");
        command.arg(files.nsenter_option()).arg(program);
        command
    }

    /// Builds the agent's command line, including its data and run directories.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut command = self.on_node(self.program.to_str().unwrap());
        command.arg("--data-dir").arg(self.dir().join("data"));
        command.arg("--run-dir").arg(self.dir().join("run"));
        if let Some(firewall) = firewall() {
            command.args(["--firewall", &firewall]);
        }
        if self.config_path().exists() {
            command.arg("--config").arg(self.config_path());
        }
        command.args(&self.flags);
        // A test host reaches no name server, so each lookup of a registry would wait ten seconds.
        command.env("RES_OPTIONS", "timeout:1 attempts:1");
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    fn config_path(&self) -> PathBuf {
        self.dir().join("agent.toml")
    }

    /// Writes the config file for the next start.
    pub fn write_config(&self, text: &str) {
        fs::write(self.config_path(), text).unwrap();
    }

    /// Mounts a tmpfs of the given size on the data directory, which the test may fill.
    pub fn limit_data(&mut self, size: &str) {
        self.allow_error("disk full");
        self.allow_error("No space left on device");
        self.allow_error("Raft log unwritable");
        let data = self.dir().join("data");
        fs::create_dir(&data).unwrap();
        let size = format!("size={size},mode=700");
        let data = data.to_str().unwrap();
        let mut command = Command::new("mount");
        let status = command.args(["-t", "tmpfs", "-o", &size, "tmpfs", data]).status().unwrap();
        assert!(status.success());
    }

    /// Mounts a loop device with the given file system on the data directory, as required by
    /// [`Self::cut_power`].
    pub fn format_data(&mut self, file_system: &str) {
        self.disk = Some(Disk::new(file_system, &self.dir().join("data")));
    }

    /// Like [`Self::format_data`], with ext4 and enough space for a database.
    pub fn format_large_data(&mut self) {
        self.format_sized_data("ext4", 2 << 30);
    }

    pub(crate) fn format_sized_data(&mut self, file_system: &str, bytes: u64) {
        self.disk = Some(Disk::with_size(file_system, &self.dir().join("data"), bytes));
    }

    /// Starts the agent with its existing directories and waits until it is ready. A new cluster
    /// gets the setting of [`encryption`].
    pub fn restart(&mut self) {
        let is_founder = !self.dir().join("data/identity").exists()
            && !self.flags.iter().any(|flag| flag == "--join" || flag == "--restore");
        self.restart_with_defaults();
        if is_founder {
            self.must(&["cluster", "update", "--encryption", &encryption()]);
        }
    }

    /// Works like [`Self::restart`], but leaves a new cluster's settings as they are.
    pub fn restart_with_defaults(&mut self) {
        self.spawn();
        self.wait_until_listening();
        until(
            "the agent is ready",
            || self.ctl(&["node", "ls"]),
            |output| output.code == 0 && output.stdout.contains("Ready"),
        );
    }

    /// Starts the agent and waits for its local API only, since workers do not serve the cluster
    /// API.
    pub fn restart_worker(&mut self) {
        self.spawn();
        self.wait_until_responding();
    }

    pub(crate) fn wait_until_responding(&self) {
        self.wait_until_listening();
        until("the worker responds", || self.ctl(&["ps"]), |output| output.code == 0);
    }

    /// Waits for the API socket, which is cheaper to poll than a `ctl` command.
    fn wait_until_listening(&self) {
        until("the agent listens", || UnixStream::connect(self.socket()), Result::is_ok).unwrap();
    }

    /// Starts the agent with its existing directories, without waiting.
    pub fn spawn_again(&mut self) {
        self.spawn();
    }

    /// Replaces the extra flags used from the next start on.
    pub fn set_flags(&mut self, flags: &[&str]) {
        self.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    }

    /// Sets the environment variables for the next start.
    pub fn set_environment(&mut self, variables: &[(&str, &str)]) {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        self.environment = variables.iter().map(owned).collect();
    }

    /// Sets the binary for the next start.
    pub fn set_program(&mut self, program: PathBuf) {
        self.program = program;
    }

    /// Sets the binary that [`Self::ctl`] runs.
    pub fn set_ctl(&mut self, program: PathBuf) {
        self.ctl = program;
    }

    /// Simulates an upgrade: the next start runs a copy of the binary with a new modification time.
    pub fn upgrade(&mut self) {
        let next = self.dir().join("agent");
        if !next.exists() {
            fs::copy(&self.program, &next).unwrap();
        }
        File::open(&next).unwrap().set_modified(SystemTime::now()).unwrap();
        self.program = next;
    }

    /// Returns the PIDs of the agent's proxy processes.
    #[must_use]
    pub fn proxies(&self) -> Vec<u32> {
        processes("shoal-proxy", &self.dir().to_string_lossy())
    }

    /// Returns the PIDs of the agent's HTTP ingress proxies.
    #[must_use]
    pub fn ingress_proxies(&self) -> Vec<u32> {
        processes("shoal-ingress", &self.dir().to_string_lossy())
    }

    /// Returns the PID of the running agent.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.as_ref().expect("the agent should be running").id()
    }

    fn spawn(&mut self) {
        let log = File::options().create(true).append(true).open(self.log_path()).unwrap();
        let child =
            self.command().stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        self.process = Some(child);
    }

    /// Sends `signal` (such as `-9` or `-TERM`) to the agent and waits for it to exit.
    pub fn kill(&mut self, signal: &str) {
        let Some(mut process) = self.process.take() else { return };
        let pid = process.id().to_string();
        Command::new("kill").args([signal, &pid]).status().unwrap();
        process.wait().unwrap();
    }

    /// Returns the directory where `ctl` stores registry credentials.
    #[must_use]
    pub fn docker_config(&self) -> PathBuf {
        self.dir().join("docker")
    }

    #[must_use]
    pub fn ctl(&self, args: &[&str]) -> Output {
        self.ctl_at(&self.socket(), args)
    }

    /// Starts `ctl`, with its stdout in the file `output`.
    #[must_use]
    pub fn start_ctl(&self, args: &[&str], output: &Path) -> BackgroundProcess {
        let mut command = Command::new(&self.ctl);
        command.arg("--host").arg(format!("unix://{}", self.socket().display())).args(args);
        BackgroundProcess(command.stdout(File::create(output).unwrap()).spawn().unwrap())
    }

    fn ctl_at(&self, socket: &Path, args: &[&str]) -> Output {
        let socket = format!("unix://{}", socket.display());
        let mut command = match self.private_files {
            Some(_) => self.on_node(self.ctl.to_str().unwrap()),
            None => Command::new(&self.ctl),
        };
        // Use per-agent registry credentials, never those of the user running the tests.
        command.env("DOCKER_CONFIG", self.docker_config());
        Output::of(command.args(["--host", &socket]).args(args))
    }

    /// Runs `ctl`, asserts that it succeeds and returns its stdout.
    pub fn must(&self, args: &[&str]) -> String {
        let output = self.ctl(args);
        assert_eq!(output.code, 0, "ctl {args:?}: {output:#?}\n{}", self.log());
        output.stdout
    }

    /// Runs `ctl` and asserts that it exits with `code`.
    pub fn expect_exit(&self, code: i32, args: &[&str]) -> Output {
        let output = self.ctl(args);
        assert_eq!(output.code, code, "ctl {args:?}: {output:#?}\n{}", self.log());
        output
    }

    /// Saves the cluster state in `file`, and returns the recovery key that opens it.
    #[must_use]
    pub fn back_up_cluster(&self, file: &str) -> String {
        let key = self.must(&["backup", "key"]);
        self.must(&["cluster", "backup", file]);
        key.trim().to_owned()
    }

    /// Imports the `shoal-hello` example image.
    pub fn import_hello(&self) {
        self.import("shoal-hello", &["--cmd", r#"["/hello","web"]"#], hello_tar);
    }

    /// Imports an archive as an image. If another agent in this test process already has the image,
    /// copies it from there, because a second import would produce a different digest.
    pub(crate) fn import(&self, image: &str, options: &[&str], archive: impl FnOnce() -> PathBuf) {
        let mut imported = IMPORTED.lock();
        let saved = self.dir().join("image.tar").display().to_string();
        let has_saved =
            |socket: &PathBuf| self.ctl_at(socket, &["save", "-o", &saved, image]).code == 0;
        let other = imported.get(image).filter(|socket| **socket != self.socket());
        if other.filter(|socket| socket.exists()).is_some_and(has_saved) {
            self.must(&["load", "-i", &saved]);
            return fs::remove_file(saved).unwrap();
        }
        let archive = archive().display().to_string();
        self.must(&[&["image", "import", &archive, image], options].concat());
        imported.insert(image.to_owned(), self.socket());
    }

    /// Imports a minimal busybox image with a symlink for each applet.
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

    /// Imports one of the images in examples/images, which are built from Debian packages.
    pub fn import_packed(&self, image: &str) {
        let archive = || test_artifact(&format!("{image}.tar"));
        self.import(image, &["--entrypoint", r#"["/start"]"#], archive);
    }

    /// Writes a compose file and returns its path.
    #[must_use]
    pub fn file(&self, name: &str, text: &str) -> String {
        let path = self.dir().join(name);
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }

    /// Returns the ID, PID and name of each running task in a stack.
    #[must_use]
    pub fn running(&self, stack: &str) -> Vec<(String, u64, String)> {
        let describe = |task: shoal_proto::v1::Task| {
            // The tasks of a global service have no slot.
            let name = format!("{}.{}", task.service_name, task.slot.max(1));
            (task.id, task.status.unwrap_or_default().pid.into(), name)
        };
        let mut running: Vec<_> = running_tasks(self, stack).into_iter().map(describe).collect();
        running.sort();
        running
    }

    /// Describes the agent's processes, cgroups and network state on the host, for leak checks.
    #[must_use]
    pub fn leftovers(&self) -> String {
        let agent_dir = self.dir().to_string_lossy().into_owned();
        let shims = processes("shoal-shim", &agent_dir).len();
        let run = self.dir().join("run/containers");
        let containers = fs::read_dir(run).map_or(0, Iterator::count);
        let cgroups = self.cgroups();
        let host = self.host.leftovers();
        let proxies = self.proxies().len();
        format!(
            "shims: {shims}\ncontainers: {containers}\nproxies: {proxies}\ncgroups: {cgroups:?}\n{host}"
        )
    }

    /// Simulates a reboot: kills all processes, discards the run directory and restarts the agent.
    pub fn reboot(&mut self) {
        self.halt();
        self.restart();
    }

    /// Simulates a reboot without the restart. The node's switch port becomes free.
    pub fn halt(&mut self) {
        self.kill("-9");
        self.kill_containers();
        self.remove_tunnel();
        teardown::unmount_below(&self.dir().join("run"));
        fs::remove_dir_all(self.dir().join("run")).unwrap();
        self.host = Host::new();
    }

    /// Simulates a power failure: reboots, keeping only the data that had reached the disk.
    pub fn cut_power(&mut self) {
        self.power_off();
        self.restart();
    }

    /// Simulates a power failure without the restart. The node's switch port becomes free.
    pub fn power_off(&mut self) {
        self.allow_error("cannot read this node's task assignments");
        self.kill("-9");
        let disk = self.disk.take().expect("the data directory should be on its own disk");
        self.disk = Some(disk.cut_power(|| self.kill_containers()));
        self.halt();
    }

    /// Returns the agent's parent cgroup in every hierarchy. The name is derived from the data
    /// directory (`Config::instance`), so it is unique to this agent.
    #[must_use]
    pub fn cgroups(&self) -> Vec<PathBuf> {
        let hash = shoal_proto::stable_hash(self.dir().join("data").to_str().unwrap());
        let name = format!("shoal-{}", &format!("{hash:016x}")[..6]);
        let top = PathBuf::from("/sys/fs/cgroup");
        let hierarchies = fs::read_dir(&top).into_iter().flatten().flatten();
        let roots = hierarchies.map(|entry| entry.path()).chain([top]);
        roots.map(|root| root.join(&name)).filter(|group| group.exists()).collect()
    }

    /// Kills the shims and proxies, which would otherwise outlive the agent.
    fn kill_containers(&self) {
        let agent_dir = self.dir().to_string_lossy().into_owned();
        let kill_all = || {
            let found = processes("shoal-", &agent_dir);
            found.iter().copied().for_each(teardown::kill);
            found
        };
        until("all processes have exited", kill_all, Vec::is_empty);
    }

    /// Permits errors that contain `text` in the agent's log. Any other error fails the test if
    /// `SHOAL_FAIL_ON_LOGGED_ERRORS` is set, as it is in `make test`.
    pub fn allow_error(&self, text: &'static str) {
        self.allowed_errors.lock().push(text);
    }

    fn unexpected_errors(&self) -> Vec<String> {
        if std::env::var_os("SHOAL_FAIL_ON_LOGGED_ERRORS").is_none() {
            return Vec::new();
        }
        let allowed = self.allowed_errors.lock();
        let is_error = |line: &&str| {
            line.split_whitespace().take(2).any(|word| word == "ERROR")
                || line.contains(" panicked at ")
        };
        let is_unexpected = |line: &&str| !allowed.iter().any(|text| line.contains(text));
        self.log().lines().filter(is_error).filter(is_unexpected).map(str::to_owned).collect()
    }
}

/// Returns the agent without its symbols, which are a third of what it copies at each start. Set
/// `SHOAL_PROFILE=debug` to keep them.
fn stripped_agent() -> PathBuf {
    let original = binary("agent");
    if std::env::var_os("SHOAL_PROFILE").is_some() {
        return original;
    }
    let dir = original.with_file_name("stripped");
    fs::create_dir_all(&dir).unwrap();
    // Tests run in parallel processes. Write the file only once, because an agent that restarts
    // from a newer file behaves as it does after an upgrade.
    let lock = File::open(&dir).unwrap();
    lock.lock().unwrap();
    let (stripped, partial) = (dir.join("agent"), dir.join("partial"));
    let modified = |path| fs::metadata(path).and_then(|file| file.modified()).ok();
    if modified(&stripped) != modified(&original) {
        let mut strip = Command::new("strip");
        let output = Output::of(strip.arg("-o").args([&partial, &original]));
        assert_eq!(output.code, 0, "{output:?}");
        File::open(&partial).unwrap().set_modified(modified(&original).unwrap()).unwrap();
        fs::rename(partial, &stripped).unwrap();
    }
    stripped
}

/// Returns the PIDs of processes called `name` whose command line contains `dir`.
fn processes(name: &str, dir: &str) -> Vec<u32> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let found = entries.filter_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let command = fs::read(entry.path().join("cmdline")).ok()?;
        let command = String::from_utf8_lossy(&command);
        (command.starts_with(name) && command.contains(dir)).then_some(pid)
    });
    found.collect()
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.kill("-9");
        let errors = self.unexpected_errors();
        if std::thread::panicking() || !errors.is_empty() {
            eprintln!("the agent's log:\n{}", self.log());
        }
        // A shim cannot exit while its container is paused.
        self.cgroups().iter().for_each(|group| teardown::kill_cgroup(group));
        self.kill_containers();
        self.remove_tunnel();
        self.cgroups().iter().for_each(|group| teardown::remove_cgroup(group));
        self.private_files = None;
        self.disk = None;
        teardown::unmount_below(self.dir());
        assert!(std::thread::panicking() || errors.is_empty(), "the agent logged {errors:#?}");
    }
}

/// Returns the firewall backend forced by `SHOAL_TEST_FIREWALL`, if set.
#[must_use]
pub fn firewall() -> Option<String> {
    std::env::var("SHOAL_TEST_FIREWALL").ok()
}

/// Returns the encryption setting of test clusters: `SHOAL_TEST_ENCRYPTION`, or else `off`, because
/// wireguard-go is slow.
pub(crate) fn encryption() -> String {
    std::env::var("SHOAL_TEST_ENCRYPTION").unwrap_or_else(|_| "off".to_owned())
}
