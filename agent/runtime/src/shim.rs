//! The shim, a small per-container process that keeps running across agent restarts.
//!
//! It forks the container's init and each exec, owns the stdio pipes, writes the log, reaps
//! children and records the exit status. It is single-threaded and driven by `poll`. Memory-heavy
//! work, such as parsing the spec or JSON requests, happens in forked children.

mod attached_client;
mod exec;
mod exec_children;
mod exec_status;
mod fork_server;
mod lease_watchdog;
mod server;
mod stdio_relay;

use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, IntoRawFd, OwnedFd};
use std::os::unix::fs::symlink;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::pipe2;
use shoal_files::atomic;

use crate::error::{Context, SetupError};
use crate::exit::ExitStatus;
use crate::launch::namespace_fds::SharedNamespaces;
use crate::launch::settings::{Settings, StreamSettings};
use crate::launch::signals::wait_for_signals;
use crate::launch::user_namespace::UserNamespace;
use crate::launch::{mount_lock, user_namespace};
use crate::log::sink::Sink;
use crate::mirror_fence::MirrorFence;
use crate::rootfs::upperdir_lock::{self, UpperdirLock};
use crate::sys::{self, Forked, Process, Successor, Termination};
use crate::{init, shim_protocol};
use lease_watchdog::LeaseWatchdog;
use server::PartialRequest;
use stdio_relay::{Relay, Streams, Token};

/// `argv[0]` of a shim.
pub(crate) const NAME: &str = "shoal-shim";
/// Symlink in the container's directory to its rootfs without submounts. Valid only while the
/// container runs.
pub(crate) const BARE_ROOT: &str = "bare-root";
/// File in the container's directory that makes the shim report the exit before it unmounts.
pub(crate) const DEFER_UNMOUNT: &str = "defer-unmount";
/// How long to wait for other users of the writable layer to release it after being asked to stop.
const LAYER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length in bytes of the container directory shown in the process title.
pub(crate) const MAX_TITLE_LEN: usize = 255;

/// Runs the shim and never returns if `argv[0]` names it. Otherwise returns immediately.
pub(crate) fn run_if_shim() {
    let mut args = std::env::args_os();
    if args.next().is_none_or(|path| std::path::Path::new(&path).file_name() != Some(NAME.as_ref()))
    {
        return;
    }

    let requests = daemonize();
    let mut agent = fork_server::serve(requests);
    let Ok((_, message)) = shim_protocol::read_frame(&mut agent) else { sys::exit_now(0) };
    let Some(settings) = Settings::decode(&message) else { sys::exit_now(2) };
    let Ok(joined) = SharedNamespaces::receive(&agent) else { sys::exit_now(2) };
    sys::set_command_line(&format!("{NAME} {}", settings.dir.display()));

    let failed = match Shim::create(&settings, joined, &agent) {
        Ok((shim, pid)) => {
            // If the agent has died, it discovers the container when it restarts.
            let _ = shim_protocol::reply(&mut agent, shim_protocol::OK, &pid.to_le_bytes());
            drop(agent);
            shim.run();
            sys::exit_now(0)
        }
        Err(error) => error.to_string(),
    };
    let _ = shim_protocol::reply(&mut agent, shim_protocol::FAILED, failed.as_bytes());
    sys::exit_now(1)
}

/// Detaches this process from the agent and returns the socket on which the agent requests shims.
/// Exits on failure.
fn daemonize() -> UnixStream {
    // Daemonize so that init, not the agent, reaps the shim.
    match sys::fork() {
        Ok(Forked::Parent(_)) => sys::exit_now(0),
        Ok(Forked::Child) => {}
        Err(_) => sys::exit_now(1),
    }

    // Close descriptors leaked by the agent or its libraries, since the shim outlives the agent.
    if sys::close_from(3).is_err() {
        sys::exit_now(1);
    }

    // Stdin is the socket on which the agent requests shims. Duplicate it and point
    // descriptors 0 to 2 at /dev/null, so that no later descriptor gets one of those numbers.
    let inherited = sys::inherited(0);
    let Ok(requests) = inherited.try_clone().map(UnixStream::from) else { sys::exit_now(1) };
    let _ = inherited.into_raw_fd();
    redirect_to_null();

    // Stay non-dumpable so that container processes cannot access the memory or descriptors of a
    // forked child before it calls `execve` (CVE-2016-9962).
    if sys::prctl(libc::PR_SET_DUMPABLE, 0).is_err() {
        sys::exit_now(1);
    }

    // Detach from the agent's terminal and its signals.
    let _ = nix::unistd::setsid();
    sys::set_name(c"shoal-shim");
    requests
}

/// Locks the container's writable layer.
fn claim_layer(settings: &Settings) -> Result<UpperdirLock, SetupError> {
    upperdir_lock::claim(&settings.layer, LAYER_TIMEOUT).map_err(|error| match error.kind() {
        io::ErrorKind::TimedOut => SetupError::LayerBusy,
        _ => SetupError::during(format!("cannot lock {}", settings.layer.display()), error),
    })
}

/// Creates the container's user namespace if it has one, unless it joins `joined`. Also returns the
/// flags of the namespaces that remain to be created with init.
fn create_user_namespace(
    settings: &Settings,
    joined: Option<fs::File>,
) -> Result<(Option<UserNamespace>, u64), SetupError> {
    if let Some(user) = joined {
        return Ok((Some(UserNamespace { user, others: Vec::new() }), settings.namespaces));
    }

    let Some(ids) = settings.ids else { return Ok((None, settings.namespaces)) };
    let owned = user_namespace::owned(settings.namespaces);
    Ok((Some(user_namespace::create(ids, owned)?), settings.namespaces & !owned))
}

struct Shim<'a> {
    settings: &'a Settings,
    init: Process,
    /// The process that replaces init at start when joining another container's PID namespace.
    successor: Option<Successor>,
    /// Whether [`Self::kill_init`] has reaped init, whose PID may then be reused.
    is_reaped: bool,
    /// Pipe for sending init the start command. `None` once it has been sent.
    start_pipe: Option<fs::File>,
    /// Socket for init's messages during setup.
    report: UnixStream,
    /// Pipe on which init reports its exec status.
    outcome: OwnedFd,
    listener: UnixListener,
    /// The socket on which the agent serves the container. The shim never accepts on it.
    held_socket: Option<UnixListener>,
    signals: OwnedFd,
    relay: Relay,
    started: Option<SystemTime>,
    /// Connections with incomplete requests.
    partial_requests: Vec<PartialRequest>,
    /// Connections that wait for the exit.
    waiting: Vec<UnixStream>,
    /// The lease watchdog, once a lease has been set.
    watchdog: Option<LeaseWatchdog>,
    /// The watchdog of mirrored volumes, and its initial state for a restart.
    mirror_watchdog: Option<(LeaseWatchdog, MirrorFence)>,
    /// The container's open `cgroup.kill` file, if its cgroup has one.
    kill: Option<fs::File>,
    /// The rootfs without submounts, which exports access through [`BARE_ROOT`].
    bare_root: Option<OwnedFd>,
    /// Lock that prevents other mounts of the container's writable layer.
    layer: UpperdirLock,
}

impl<'a> Shim<'a> {
    /// Forks the container's init and waits until it is ready to start. Also returns its PID.
    fn create(
        settings: &'a Settings,
        mut joined: SharedNamespaces,
        agent: &UnixStream,
    ) -> Result<(Self, libc::pid_t), SetupError> {
        sys::prctl(libc::PR_SET_CHILD_SUBREAPER, 1).context("cannot become a subreaper")?;
        sys::leave_session_keyring()
            .context("cannot create a session keyring for the container")?;
        let signals = sys::signal_fd(&[libc::SIGCHLD, libc::SIGTERM, libc::SIGINT, libc::SIGHUP])
            .context("cannot block signals")?;

        let sink = Sink::open(&settings.log, settings.log_size, settings.log_files)
            .with_context(|| format!("cannot open the log {}", settings.log.display()))?;
        let layer = claim_layer(settings)?;

        let listener = shim_protocol::listen(&settings.dir).context("listen")?;
        let held_socket = settings.held_socket.as_ref().map(|socket| socket.bind(&settings.dir));
        let held_socket = held_socket.transpose().context("cannot create the API socket")?;
        let (start_reader, start_pipe) = make_pipe()?;
        let (report, report_out) = UnixStream::pair().context("cannot create a socket")?;
        let (outcome, outcome_out) = make_pipe()?;
        let Pipes { inner, outer } = Pipes::new(settings.streams)?;

        let cgroup = settings.open_cgroup()?;
        let (user, namespaces) = create_user_namespace(settings, joined.user.take())?;
        let successor = joined.pids.is_some().then(Successor::new).transpose();
        let successor = successor.context("cannot map shared memory for the command's PID")?;

        let forked = sys::clone3(namespaces, cgroup.as_ref().map(AsFd::as_fd));
        let init = match forked.context("cannot create new namespaces")? {
            Forked::Child => {
                // Close the shim's descriptors in init.
                drop((start_pipe, report, outcome, outer, listener, cgroup, signals, sink, layer));
                drop(held_socket);
                inner.install();
                init::run(
                    settings,
                    start_reader,
                    (report_out, outcome_out),
                    user,
                    joined,
                    successor,
                )
            }
            Forked::Parent(pid) => {
                Process::find(pid).context("cannot open a pidfd for the container's init")?
            }
        };

        // Close init's descriptors in the shim.
        drop((start_reader, report_out, outcome_out, inner, user, joined));

        // Send the new network namespace early, so that the agent can configure it during the
        // setup. Init has not been reaped, so its PID cannot have been reused.
        if namespaces & libc::CLONE_NEWNET as u64 != 0
            && let Ok(network) = sys::namespace_of(init.pid(), "net")
        {
            // Without this message, the agent configures the network after the setup.
            let _ = sys::send_descriptor(agent, shim_protocol::NETWORK, network.as_fd());
        }

        let mut relay = Relay::new(outer, Some(sink)).context("cannot set up a pipe")?;
        relay.input_once = settings.streams.stdin_once;
        let mut shim = Self {
            settings,
            init,
            successor,
            is_reaped: false,
            start_pipe: Some(start_pipe.into()),
            report,
            outcome,
            listener,
            held_socket,
            signals,
            relay,
            started: None,
            partial_requests: Vec::new(),
            waiting: Vec::new(),
            watchdog: None,
            mirror_watchdog: None,
            kill: settings.open_kill(),
            bare_root: None,
            layer,
        };

        match shim.finish_create() {
            Ok(()) => {
                let pid = shim.init.pid();
                Ok((shim, pid))
            }
            Err(error) => {
                shim.kill_init();
                Err(error)
            }
        }
    }

    /// Handles init's setup messages until it is ready or fails.
    fn finish_create(&mut self) -> Result<(), SetupError> {
        loop {
            match sys::receive_descriptor(&self.report) {
                Ok((Some(init::TERMINAL), Some(terminal))) => {
                    self.relay.set_terminal(terminal)?;
                }
                Ok((Some(init::ROOT), Some(root))) => {
                    let fd_path = format!("/proc/{}/fd/{}", std::process::id(), root.as_raw_fd());
                    symlink(fd_path, self.settings.dir.join(BARE_ROOT))
                        .context("cannot create the rootfs symlink")?;
                    self.bare_root = Some(root);
                }
                Ok((Some(mount_lock::LOCK), _)) => {
                    mount_lock::handle_request(&self.report, self.init.as_fd())
                        .context("cannot lock the mounts")?;
                }
                Ok((Some(init::READY), _)) => return Ok(()),
                // This is `init::FAILED`, which is followed by the error text.
                Ok((Some(_), _)) => {
                    let mut message = String::new();
                    // A partial error message is better than none.
                    let _ = self.report.read_to_string(&mut message);
                    return Err(SetupError::ReportedByInit(message));
                }
                // Init has closed the socket without a message.
                Ok((None, _)) => {
                    let signal = match self.kill_init() {
                        Some(Termination::Killed(signal)) => Some(signal),
                        _ => None,
                    };
                    return Err(SetupError::InitExited { signal });
                }
                Err(error) => return Err(SetupError::during("cannot read from init", error)),
            }
        }
    }

    fn send_start(&mut self) -> io::Result<()> {
        match &mut self.start_pipe {
            Some(start_pipe) => start_pipe.write_all(&[init::START]),
            None => Err(io::Error::from(io::ErrorKind::NotConnected)),
        }
    }

    /// Switches to tracking init's successor, if one was forked.
    fn follow_init(&mut self) -> io::Result<()> {
        if let Some(pid) = self.successor.and_then(Successor::pid) {
            let successor = Process::child(pid)?;
            // The original init exits as soon as it has forked its successor.
            sys::wait(self.init.pid())?;
            self.init = successor;
            self.successor = None;
        }
        Ok(())
    }

    /// Kills and reaps init. Returns `None` if it was already reaped.
    fn kill_init(&mut self) -> Option<Termination> {
        if std::mem::replace(&mut self.is_reaped, true) {
            return None;
        }
        // If init has already exited, its original status is preserved.
        let _ = self.init.signal(libc::SIGKILL);
        sys::wait(self.init.pid()).ok()
    }

    fn run(mut self) {
        sys::trim_heap();
        loop {
            let ready = self.wait_for_events();
            let is_ready = |wanted| ready.iter().any(|(token, _)| *token == wanted);
            self.relay.handle(&ready);
            if std::mem::take(&mut self.relay.has_lost_owner) {
                // This fails only if init has already exited.
                let _ = self.init.signal(libc::SIGKILL);
            }

            self.read_requests(&ready);
            if is_ready(Token::Listener) {
                self.accept();
            }
            if is_ready(Token::Signals) {
                if wait_for_signals(&self.signals).contains(&libc::SIGTERM) {
                    // Without the file, the exit counts as the container's own.
                    let _ = fs::File::create(ExitStatus::terminated_path(&self.settings.dir));
                }
                if let Some(end) = self.reap() {
                    // The sockets close first, and the layer stays locked until it is unmounted.
                    let (root, layer) = self.finish(end);
                    drop(root);
                    drop(layer);
                    return;
                }
            }
        }
    }

    fn wait_for_events(&self) -> Vec<(Token, PollFlags)> {
        let mut fds = vec![PollFd::new(self.signals.as_fd(), PollFlags::POLLIN)];
        let mut tokens = vec![Token::Signals];
        self.register(&mut fds, &mut tokens);
        let timeout = self.relay.register(&mut fds, &mut tokens);
        wait_for(&mut fds, &tokens, timeout)
    }

    /// Reaps terminated children. Returns init's status if it was among them.
    fn reap(&mut self) -> Option<Termination> {
        while let Ok(Some((pid, end))) = sys::reap() {
            if pid == self.init.pid() {
                return Some(end);
            }
            // Restart a mirror watchdog that was killed. If it has exited by itself, it has already
            // killed the container.
            if let Some((_, fence)) =
                self.mirror_watchdog.take_if(|(watchdog, _)| watchdog.pid == pid)
                && matches!(end, Termination::Killed(_))
                && self.start_mirror_watchdog(fence).is_err()
            {
                // The container must not run unwatched, and there is no client to notify.
                let _ = self.settings.kill_all(self.kill.as_ref());
            }
        }
        None
    }

    /// Records the exit status and notifies attached and waiting clients. Returns the rootfs, if
    /// its unmount is deferred, and the lock on the layer.
    fn finish(mut self, end: Termination) -> (Option<OwnedFd>, UpperdirLock) {
        self.watchdog = None;
        self.mirror_watchdog = None;
        if !self.settings.dir.join(DEFER_UNMOUNT).exists() {
            // Unmounting syncs the filesystem, so a recorded exit implies durable data.
            self.bare_root = None;
        }
        // In a private PID namespace, the kernel has already killed the remaining processes.
        // Otherwise kill them here, since the agent may not be running to do so.
        if self.settings.namespaces & libc::CLONE_NEWPID as u64 == 0 {
            let _ = self.settings.kill_all(self.kill.as_ref());
        }

        let exit = exit_status(end, oom_kills(&self.settings.oom_file) > 0);
        let record = exit.encode();
        // Persist the status for a restarted agent. If the disk is full, the exit code is lost and
        // the shim appears to have died.
        let _ = atomic::replace_unsynced(&ExitStatus::path(&self.settings.dir), record.as_bytes());

        self.relay.finish(&exit);
        for mut connection in self.waiting.drain(..) {
            let _ = shim_protocol::reply(&mut connection, shim_protocol::OK, record.as_bytes());
        }
        (self.bare_root, self.layer)
    }
}

/// Polls and returns the ready descriptors. Returns nothing on `EINTR` or `ENOMEM`, so that the
/// caller polls again.
fn wait_for(
    fds: &mut [PollFd<'_>],
    tokens: &[Token],
    timeout: PollTimeout,
) -> Vec<(Token, PollFlags)> {
    if poll(fds, timeout).is_err() {
        return Vec::new();
    }
    let found = fds.iter().zip(tokens).filter_map(|(fd, token)| {
        let flags = fd.revents().filter(|flags| !flags.is_empty())?;
        Some((*token, flags))
    });
    found.collect()
}

fn exit_status(end: Termination, oom_killed: bool) -> ExitStatus {
    let (code, signal) = (end.code(), end.signal());
    ExitStatus { code, signal, oom_killed, finished_at: SystemTime::now() }
}

fn make_pipe() -> Result<(OwnedFd, OwnedFd), SetupError> {
    pipe2(OFlag::O_CLOEXEC).context("cannot create a pipe")
}

/// Both ends of a process's stdio pipes. Empty for a terminal, which the process opens itself.
struct Pipes {
    /// The process's ends.
    inner: ChildPipes,
    /// The shim's ends.
    outer: Streams,
}

/// The child's ends of the stdio pipes.
struct ChildPipes {
    input: Option<OwnedFd>,
    output: Option<(OwnedFd, OwnedFd)>,
}

impl Pipes {
    fn new(settings: StreamSettings) -> Result<Self, SetupError> {
        if settings.terminal {
            return Ok(Self {
                inner: ChildPipes { input: None, output: None },
                outer: Streams { output: [None, None], input: None, is_terminal: true, peer: None },
            });
        }

        let (stdout, stdout_writer) = make_pipe()?;
        let (stderr, stderr_writer) = make_pipe()?;
        let (input, outer_input) = match settings.stdin {
            true => make_pipe().map(|(read, write)| (Some(read), Some(write)))?,
            false => (None, None),
        };

        Ok(Self {
            inner: ChildPipes { input, output: Some((stdout_writer, stderr_writer)) },
            outer: Streams {
                output: [Some(stdout), Some(stderr)],
                input: outer_input,
                is_terminal: false,
                peer: None,
            },
        })
    }
}

impl ChildPipes {
    /// Installs the pipes as this process's standard streams. Missing streams remain /dev/null.
    fn install(self) {
        // `dup2` cannot fail on these open descriptors.
        if let Some(input) = &self.input {
            let _ = nix::unistd::dup2_stdin(input);
        }
        if let Some((stdout, stderr)) = &self.output {
            let _ = nix::unistd::dup2_stdout(stdout);
            let _ = nix::unistd::dup2_stderr(stderr);
        }
    }
}

/// Reads the `oom_kill` count from `memory.oom_control` (v1) or `memory.events` (v2).
fn oom_kills(file: &Path) -> u64 {
    let text = fs::read_to_string(file).unwrap_or_default();
    let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
    count.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
}

fn redirect_to_null() {
    if let Ok(null) = fs::OpenOptions::new().read(true).write(true).open("/dev/null") {
        let _ = nix::unistd::dup2_stdin(&null);
        let _ = nix::unistd::dup2_stdout(&null);
        let _ = nix::unistd::dup2_stderr(&null);
    }
}

/// Converts a time to nanoseconds since the Unix epoch.
fn nanos(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64)
}
