//! The shim: one small process for each container. It forks the container's init and every exec,
//! holds the pipes, writes the log, reaps, and records the exit. It has one thread and waits in
//! `poll`; the agent may come and go.
//!
//! Everything that takes memory (the spec, a request's JSON) happens in the children it forks.

mod client;
mod exec;
mod exec_status;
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

use crate::exit::ExitStatus;
use crate::launch::namespace_fds::Joined;
use crate::launch::settings::{Settings, StreamSettings};
use crate::launch::signals::wait_for_signals;
use crate::launch::{mount_lock, user_namespace};
use crate::log::sink::Sink;
use crate::rootfs::upperdir_lock::{self, Mounted};
use crate::sys::{self, End, Forked, Process, Successor};
use crate::{init, shim_protocol};
use lease_watchdog::Keeper;
use server::Asking;
use stdio_relay::{Relay, Streams, Token};

/// `argv[0]` of a shim.
pub(crate) const NAME: &str = "shoal-shim";
/// A link in the container's folder, to its root without what is mounted in it; good while it runs.
pub(crate) const BARE_ROOT: &str = "bare-root";
/// For those who have the container's files mounted, and have been told to end.
const LAYER_PATIENCE: Duration = Duration::from_secs(10);
/// Bytes of the container's folder that `ps` shows beside the name.
pub(crate) const MOST_TITLE: usize = 255;

/// Runs the shim when this process is one, and then never returns.
pub(crate) fn run_if_asked() {
    let mut args = std::env::args_os();
    if args.next().is_none_or(|path| std::path::Path::new(&path).file_name() != Some(NAME.as_ref()))
    {
        return;
    }
    // Orphaned at once, so that its end is init's to reap and not the agent's.
    match sys::fork() {
        Ok(Forked::Parent(_)) => sys::exit_now(0),
        Ok(Forked::Child) => {}
        Err(_) => sys::exit_now(1),
    }
    // Whatever the agent or its libraries leave open is not for a process that outlives it.
    if sys::close_from(3).is_err() {
        sys::exit_now(1);
    }
    // On standard input the agent waits for the word that the container is there. It is kept
    // elsewhere, and 0 to 2 are taken at once: no descriptor of the shim's may come to be there.
    let inherited = sys::inherited(0);
    let Ok(mut agent) = inherited.try_clone().map(UnixStream::from) else { sys::exit_now(1) };
    let _ = inherited.into_raw_fd();
    redirect_to_null();
    // Until a container's process has its last identity, with the exec of its command, nobody in the
    // container may look into it: neither at its memory nor at what it has open (CVE-2016-9962).
    if sys::prctl(libc::PR_SET_DUMPABLE, 0).is_err() {
        sys::exit_now(1);
    }
    // Signals to the agent's terminal are not for it.
    let _ = nix::unistd::setsid();
    sys::set_name(c"shoal-shim");
    // It stands by from here on; the agent may end without ever needing it.
    let Ok((_, message)) = shim_protocol::read_frame(&mut agent) else { sys::exit_now(0) };
    let Some(settings) = Settings::decode(&message) else { sys::exit_now(2) };
    let Ok(joined) = Joined::receive(&agent) else { sys::exit_now(2) };
    sys::set_command_line(&format!("{NAME} {}", settings.dir.display()));
    let failed = match Shim::create(&settings, joined) {
        Ok((shim, pid)) => {
            // An agent that died meanwhile finds the container when it starts again.
            let _ = shim_protocol::reply(&mut agent, shim_protocol::OK, &pid.to_le_bytes());
            drop(agent);
            shim.run();
            sys::exit_now(0)
        }
        Err(message) => message,
    };
    let _ = shim_protocol::reply(&mut agent, shim_protocol::FAILED, failed.as_bytes());
    sys::exit_now(1)
}

struct Shim<'a> {
    settings: &'a Settings,
    init: Process,
    /// Who is init from the start on, in the pid namespace of another container.
    successor: Option<Successor>,
    is_reaped: bool,
    /// Words to init; gone once it has started.
    words: Option<fs::File>,
    /// Init's reports while it sets up.
    report: UnixStream,
    /// What it says of its exec.
    outcome: OwnedFd,
    listener: UnixListener,
    signals: OwnedFd,
    relay: Relay,
    started: Option<SystemTime>,
    /// Connections whose requests have not come whole yet.
    asking: Vec<Asking>,
    /// Connections that wait for the exit.
    waiting: Vec<UnixStream>,
    /// Of its lease, once it has one.
    keeper: Option<Keeper>,
    /// See [`Settings::open_kill`].
    kill: Option<fs::File>,
    /// For exports, which find it at [`BARE_ROOT`].
    bare_root: Option<OwnedFd>,
    /// Nobody else mounts what the container writes to.
    _layer: Mounted,
}

impl<'a> Shim<'a> {
    fn create(settings: &'a Settings, joined: Joined) -> Result<(Self, libc::pid_t), String> {
        let say = |what: &'static str| move |error: io::Error| format!("{what}: {error}");
        let say_nix = |what: &'static str| move |error: nix::Error| format!("{what}: {error}");
        sys::prctl(libc::PR_SET_CHILD_SUBREAPER, 1).map_err(say("become a reaper"))?;
        sys::leave_session_keyring().map_err(say("make a keyring for the container"))?;
        let signals = sys::signal_fd(&[libc::SIGCHLD, libc::SIGTERM, libc::SIGINT, libc::SIGHUP])
            .map_err(say("block signals"))?;
        let sink =
            Sink::open(&settings.log, settings.log_size, settings.log_files, &settings.journal)
                .map_err(|error| format!("open the log {}: {error}", settings.log.display()))?;
        let layer = upperdir_lock::claim(&settings.layer, LAYER_PATIENCE).map_err(|error| {
            match error.kind() {
                io::ErrorKind::TimedOut => {
                    "its files are being copied; start it again when that has ended".to_owned()
                }
                _ => format!("lock {}: {error}", settings.layer.display()),
            }
        })?;
        let listener = shim_protocol::listen(&settings.dir).map_err(say("listen"))?;
        let (words_in, words) = make_pipe()?;
        let (report, report_out) = UnixStream::pair().map_err(say("make a socket"))?;
        let (outcome, outcome_out) = make_pipe()?;
        let Pipes { inner, outer } = Pipes::new(settings.streams)?;
        let cgroup = settings.open_cgroup()?;
        let mut namespaces = settings.namespaces;
        let user = match settings.ids {
            Some(ids) => {
                let owned = user_namespace::owned(namespaces);
                namespaces &= !owned;
                Some(user_namespace::make(ids, owned)?)
            }
            None => None,
        };
        let successor = joined.pids.is_some().then(Successor::expect).transpose();
        let successor = successor.map_err(say("expect the command"))?;
        let forked = sys::clone3(namespaces, cgroup.as_ref().map(AsFd::as_fd));
        let init = match forked.map_err(say("new namespaces"))? {
            Forked::Child => {
                drop((words, report, outcome, outer, listener, cgroup, signals, sink, layer));
                inner.take_over();
                init::run(settings, words_in, (report_out, outcome_out), user, joined, successor)
            }
            Forked::Parent(pid) => Process::find(pid).map_err(say("hold the container's init"))?,
        };
        drop((words_in, report_out, outcome_out, inner, user, joined));
        let mut relay = Relay::new(outer, Some(sink)).map_err(say_nix("set up a pipe"))?;
        relay.input_once = settings.streams.stdin_once;
        let mut shim = Self {
            settings,
            init,
            successor,
            is_reaped: false,
            words: Some(words.into()),
            report,
            outcome,
            listener,
            signals,
            relay,
            started: None,
            asking: Vec::new(),
            waiting: Vec::new(),
            keeper: None,
            kill: settings.open_kill(),
            bare_root: None,
            _layer: layer,
        };
        match shim.finish_create() {
            Ok(()) => {
                let pid = shim.init.pid();
                Ok((shim, pid))
            }
            Err(message) => {
                shim.kill_init();
                Err(message)
            }
        }
    }

    /// Waits until init has set itself up.
    fn finish_create(&mut self) -> Result<(), String> {
        loop {
            match sys::receive_descriptor(&self.report) {
                Ok((Some(init::TERMINAL), Some(terminal))) => {
                    self.relay.set_terminal(terminal).map_err(|error| format!("{error}"))?;
                }
                Ok((Some(init::ROOT), Some(root))) => {
                    let held = format!("/proc/{}/fd/{}", std::process::id(), root.as_raw_fd());
                    symlink(held, self.settings.dir.join(BARE_ROOT))
                        .map_err(|error| format!("keep the root: {error}"))?;
                    self.bare_root = Some(root);
                }
                Ok((Some(mount_lock::LOCK), _)) => {
                    mount_lock::answer(&self.report, self.init.as_fd())
                        .map_err(|error| format!("lock the mounts: {error}"))?;
                }
                Ok((Some(init::READY), _)) => return Ok(()),
                Ok((Some(_), _)) => {
                    let mut message = String::new();
                    // What can be read of the message is better than none.
                    let _ = self.report.read_to_string(&mut message);
                    return Err(message);
                }
                Ok((None, _)) => {
                    return Err(format!("init ended while it set up{}", self.why_it_ended()));
                }
                Err(error) => return Err(format!("hear from init: {error}")),
            }
        }
    }

    /// Ends init, should it still be there, and says how it had ended before that.
    fn why_it_ended(&mut self) -> String {
        match self.kill_init() {
            Some(End::Killed(signal)) => format!(" (killed by signal {signal})"),
            _ => String::new(),
        }
    }

    fn tell_init(&mut self) -> io::Result<()> {
        match &mut self.words {
            Some(words) => words.write_all(&[init::START]),
            None => Err(io::Error::from(io::ErrorKind::NotConnected)),
        }
    }

    /// Holds who has taken init's place, if somebody has.
    fn follow_init(&mut self) -> io::Result<()> {
        if let Some(pid) = self.successor.and_then(Successor::pid) {
            let successor = Process::child(pid)?;
            // It ends as soon as there is another.
            sys::wait(self.init.pid())?;
            (self.init, self.successor) = (successor, None);
        }
        Ok(())
    }

    /// And reaps it, unless it is reaped already.
    fn kill_init(&mut self) -> Option<End> {
        if std::mem::replace(&mut self.is_reaped, true) {
            return None;
        }
        // Gone already is as good: it keeps the status that it had.
        let _ = self.init.signal(libc::SIGKILL);
        sys::wait(self.init.pid()).ok()
    }

    fn run(mut self) {
        sys::trim_heap();
        loop {
            let ready = self.wait_for_events();
            let has = |wanted| ready.iter().any(|(token, _)| *token == wanted);
            self.relay.handle(&ready);
            self.hear(&ready);
            if has(Token::Listener) {
                self.accept();
            }
            if has(Token::Signals) {
                let _ = wait_for_signals(&self.signals);
                if let Some(end) = self.reap() {
                    return self.finish(end);
                }
            }
        }
    }

    fn wait_for_events(&self) -> Vec<(Token, PollFlags)> {
        let mut fds = vec![PollFd::new(self.signals.as_fd(), PollFlags::POLLIN)];
        let mut tokens = vec![Token::Signals];
        self.register(&mut fds, &mut tokens);
        let patience = self.relay.register(&mut fds, &mut tokens);
        wait_for(&mut fds, &tokens, patience)
    }

    /// Reaps what has ended; returns how, when that was init.
    fn reap(&mut self) -> Option<End> {
        while let Ok(Some((pid, end))) = sys::reap() {
            if pid == self.init.pid() {
                return Some(end);
            }
        }
        None
    }

    /// Records the exit, tells who waits, and ends.
    fn finish(mut self, end: End) {
        drop((self.keeper.take(), self.bare_root.take()));
        // In a pid namespace of its own the kernel has ended the others. The agent does it too, where one runs.
        if self.settings.namespaces & libc::CLONE_NEWPID as u64 == 0 {
            let _ = self.settings.kill_all(self.kill.as_ref());
        }
        let exit = exit_status(end, oom_kills(&self.settings.oom_file) > 0);
        let record = exit.encode();
        // Read by agents that come later. Without space for it the exit code is lost to them, and
        // the container counts as one whose shim died.
        let _ = atomic::replace_unsynced(&ExitStatus::path(&self.settings.dir), record.as_bytes());
        self.relay.finish(&exit);
        for mut connection in self.waiting.drain(..) {
            let _ = shim_protocol::reply(&mut connection, shim_protocol::OK, record.as_bytes());
        }
    }
}

/// What of the poll set is ready. Interrupted or out of memory: nothing, and the next look is at
/// once.
fn wait_for(
    fds: &mut [PollFd<'_>],
    tokens: &[Token],
    patience: PollTimeout,
) -> Vec<(Token, PollFlags)> {
    if poll(fds, patience).is_err() {
        return Vec::new();
    }
    let found = fds.iter().zip(tokens).filter_map(|(fd, token)| {
        let flags = fd.revents().filter(|flags| !flags.is_empty())?;
        Some((*token, flags))
    });
    found.collect()
}

fn exit_status(end: End, oom_killed: bool) -> ExitStatus {
    let (code, signal) = (end.code(), end.signal());
    ExitStatus { code, signal, oom_killed, finished_at: SystemTime::now() }
}

fn make_pipe() -> Result<(OwnedFd, OwnedFd), String> {
    pipe2(OFlag::O_CLOEXEC).map_err(|error| format!("make a pipe: {error}"))
}

/// A process's standard streams, both ends. A terminal is opened by the process itself.
struct Pipes {
    inner: Inner,
    outer: Streams,
}

/// The process's own ends.
struct Inner {
    input: Option<OwnedFd>,
    output: Option<(OwnedFd, OwnedFd)>,
}

impl Pipes {
    fn new(settings: StreamSettings) -> Result<Self, String> {
        if settings.terminal {
            return Ok(Self {
                inner: Inner { input: None, output: None },
                outer: Streams { output: [None, None], input: None, is_terminal: true, peer: None },
            });
        }
        let (stdout, stdout_in) = make_pipe()?;
        let (stderr, stderr_in) = make_pipe()?;
        let (input, outer_input) = match settings.stdin {
            true => make_pipe().map(|(read, write)| (Some(read), Some(write)))?,
            false => (None, None),
        };
        Ok(Self {
            inner: Inner { input, output: Some((stdout_in, stderr_in)) },
            outer: Streams {
                output: [Some(stdout), Some(stderr)],
                input: outer_input,
                is_terminal: false,
                peer: None,
            },
        })
    }
}

impl Inner {
    /// They become this process's standard streams; what is missing stays the shim's /dev/null.
    fn take_over(self) {
        // Plain descriptors that are open: dup2 can't fail on them.
        if let Some(input) = &self.input {
            let _ = nix::unistd::dup2_stdin(input);
        }
        if let Some((stdout, stderr)) = &self.output {
            let _ = nix::unistd::dup2_stdout(stdout);
            let _ = nix::unistd::dup2_stderr(stderr);
        }
    }
}

/// `oom_kill N` in v1's memory.oom_control and v2's memory.events.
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

/// Nanoseconds since 1970.
fn nanos(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64)
}
