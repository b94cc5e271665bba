//! Runs an exec. A fork of the shim joins the container's namespaces and cgroups, forks the
//! command, and relays its streams until it exits or times out.

use std::fs;
use std::io::Write;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, setns};

use super::attached_client::Client;
use super::exec_children::Children;
use super::exec_status::{self, EXEC_TIMEOUT, read_until};
use super::stdio_relay::{Relay, Streams, Token};
use super::{Pipes, Settings, StreamSettings, exit_status, make_pipe, wait_for};
use crate::error::{Context, SetupError};
use crate::init::process::{self, ExecFailure, NOT_EXECUTABLE, PidNsEntry};
use crate::init::{enter_user_namespace, terminal};
use crate::init_config::{ExecMode, ExecRequest, ExecResult, Plan};
use crate::launch::signals::wait_for_signals;
use crate::rootfs::root_dir::{Procfs, Root};
use crate::shim_protocol;
use crate::sys::{self, Forked, Process, Successor, Termination};

/// Maximum bytes of collected output, which must fit in one JSON frame.
const MAX_COLLECTED: usize = 128 << 10;
/// Maximum pipe capacity in bytes (pipe(7), fs.pipe-max-size).
const MAX_PIPE_SIZE: usize = 1 << 20;

/// The container's namespaces that this process joins while it starts the command.
const ENTERED: CloneFlags = CloneFlags::CLONE_NEWNS
    .union(CloneFlags::CLONE_NEWUTS)
    .union(CloneFlags::CLONE_NEWIPC)
    .union(CloneFlags::CLONE_NEWNET);

/// Handles one exec request in a fork of the shim, then exits.
pub(super) fn run(
    settings: &Settings,
    init: &Process,
    mut connection: UnixStream,
    payload: &[u8],
) -> ! {
    sys::set_name(c"shoal-exec");
    sys::set_command_line("exec");
    let outcome = exec_once(settings, init, &mut connection, payload);

    // Ignore errors: the client may have disconnected.
    let _ = match outcome {
        Ok(None) => Ok(()),
        Ok(Some(result)) => match serde_json::to_vec(&result) {
            Ok(text) => shim_protocol::reply(&mut connection, shim_protocol::OK, &text),
            Err(error) => shim_protocol::reply(
                &mut connection,
                shim_protocol::FAILED,
                error.to_string().as_bytes(),
            ),
        },
        Err(Failure { kind, message }) => {
            shim_protocol::reply(&mut connection, kind, message.as_bytes())
        }
    };
    sys::exit_now(0)
}

/// An error response. `kind` is 126 or 127 if the command cannot be executed.
struct Failure {
    kind: u8,
    message: String,
}

impl From<SetupError> for Failure {
    fn from(error: SetupError) -> Self {
        Self { kind: shim_protocol::FAILED, message: error.to_string() }
    }
}

/// An exec whose command has not called `execve` yet.
struct PendingExec {
    /// Intermediate process that prepares the environment and forks the command.
    helper: Process,
    command: Successor,
    streams: Streams,
    /// Pipe on which exec failures are reported.
    failure: OwnedFd,
}

impl PendingExec {
    /// Waits for the helper to exit. Returns the command's process, or `None` if the helper failed
    /// before forking it.
    fn wait_for_command(&self) -> Result<Option<Process>, SetupError> {
        let found = sys::wait(self.helper.pid()).and_then(|_| {
            let pid = self.command.pid();
            pid.map(Process::child).transpose()
        });
        found.context("cannot find the exec process")
    }

    /// Kills the helper and, if it has been forked, the command.
    fn abort(&self) {
        let _ = self.helper.signal(libc::SIGKILL);
        if let Ok(Some(command)) = self.wait_for_command() {
            kill(&command);
            let _ = sys::wait_reaping_others(command.pid());
        }
    }
}

/// A running exec process and its streams.
struct RunningExec {
    process: Process,
    streams: Streams,
    /// A signalfd for SIGCHLD.
    signals: OwnedFd,
    /// Set if the process's children must end before it.
    children: Option<Children>,
}

/// Reaps terminated children, like [`sys::wait_reaping_others`]. Returns the command's status if it
/// was among them.
fn reap(command: &Process, signals: &OwnedFd) -> Option<Termination> {
    wait_for_signals(signals);
    let mut ended = std::iter::from_fn(|| sys::reap().ok().flatten());
    ended.find(|(pid, _)| *pid == command.pid()).map(|(_, end)| end)
}

/// Runs the request in `payload`, unless a request with the same idempotency key has run.
fn exec_once(
    settings: &Settings,
    init: &Process,
    connection: &mut UnixStream,
    payload: &[u8],
) -> Result<Option<ExecResult>, Failure> {
    let request: ExecRequest = serde_json::from_slice(payload).context("invalid exec request")?;
    let Some(key) = &request.idempotency_key else {
        return exec(settings, init, connection, &request);
    };

    let path = settings.dir.join(format!("exec-{key}"));
    let record = fs::File::options().append(true).create(true).open(&path);
    let mut record = record.context("cannot create the exec record")?;
    record.lock().context("cannot lock the exec record")?;
    // An earlier request with this key has left its exit code in the record.
    if let Some(exit_code) = fs::read_to_string(&path).ok().and_then(|text| text.parse().ok()) {
        return Ok(Some(ExecResult { exit_code, output: Vec::new(), timed_out: false }));
    }

    let result = exec(settings, init, connection, &request)?;
    if let Some(result) = &result {
        // Without the record, a repeated request runs the command again.
        let _ = write!(record, "{}", result.exit_code);
    }
    Ok(result)
}

/// Runs the command until it exits. Returns its result in `Collect` mode. The other modes reply to
/// the client directly, and return `None`.
fn exec(
    settings: &Settings,
    init: &Process,
    connection: &mut UnixStream,
    request: &ExecRequest,
) -> Result<Option<ExecResult>, Failure> {
    let started_at = Instant::now();
    let limit = (request.timeout_ms > 0).then(|| Duration::from_millis(request.timeout_ms));
    let deadline = limit.and_then(|limit| started_at.checked_add(limit));

    let plan = Plan::read(&settings.dir)?.with_secret_env()?;
    let open_procfs = || Root::current().and_then(|host| host.procfs()).map_err(SetupError::Io);
    let host_procfs = open_procfs()?;
    let children = request.ends_children_first.then(open_procfs).transpose()?.map(Children);
    let container = enter(settings, init, &plan)?;
    let pending = start(&container, &plan, request, host_procfs)?;

    // An empty report means success, because the pipe is close-on-exec.
    let Some(report) = read_until(&pending.failure, deadline.unwrap_or(started_at + EXEC_TIMEOUT))
    else {
        pending.abort();
        if request.mode == ExecMode::Collect && deadline.is_some() {
            let exit_code = 128 + libc::SIGKILL;
            return Ok(Some(ExecResult { exit_code, output: Vec::new(), timed_out: true }));
        }
        return Err(SetupError::ExecTimeout.into());
    };

    let command = pending.wait_for_command()?;
    if let Some(ExecFailure { code, message }) = exec_status::failure(&report) {
        if let Some(command) = command {
            // The command exits on its own unless the report was forged.
            kill(&command);
            let _ = sys::wait_reaping_others(command.pid());
        }
        if request.mode == ExecMode::Collect {
            let exit_code = i32::from(code);
            let output = message.into_bytes();
            return Ok(Some(ExecResult { exit_code, output, timed_out: false }));
        }
        return Err(Failure { kind: code, message });
    }

    let Some(process) = command else {
        return Err(SetupError::ExecKilled.into());
    };
    // The shim blocks SIGCHLD, so an earlier signal is still pending.
    let signals =
        sys::signal_fd(&[libc::SIGCHLD]).context("cannot create a signalfd for SIGCHLD")?;
    let running = RunningExec { process, streams: pending.streams, signals, children };
    match request.mode {
        ExecMode::Collect => collect(running, request, deadline).map(Some).map_err(Failure::from),
        ExecMode::Attach | ExecMode::Detach => {
            serve_client(running, request, connection)?;
            Ok(None)
        }
    }
}

/// Reports the started command to the client and relays its streams until it exits.
fn serve_client(
    running: RunningExec,
    request: &ExecRequest,
    connection: &mut UnixStream,
) -> Result<(), SetupError> {
    let pid = running.process.pid().to_string();
    // The command runs even if the client has disconnected.
    let _ = shim_protocol::reply(connection, shim_protocol::OK, pid.as_bytes()).and_then(|()| {
        sys::send_descriptor(connection, shim_protocol::PROCESS, running.process.as_fd())
    });
    let client = match request.mode {
        ExecMode::Attach => connection.try_clone().ok(),
        ExecMode::Collect | ExecMode::Detach => None,
    };

    // Return to the host's namespaces. A stalled client can keep this process alive after the
    // container exits, which must not pin its mounts. If the shim has exited, the parent is the
    // host's init.
    let parent = Process::find(nix::unistd::getppid().as_raw());
    let _ = parent.map(|parent| setns(&parent, ENTERED));
    relay_streams(running, request, client)
}

/// Forks the helper, which prepares the command and forks it into the PID namespace.
fn start(
    container: &ContainerHandles,
    plan: &Plan,
    request: &ExecRequest,
    host_procfs: Procfs,
) -> Result<PendingExec, SetupError> {
    let (failure, failure_writer) = make_pipe()?;
    let settings =
        StreamSettings { terminal: request.terminal, stdin: request.stdin, stdin_once: true };
    let Pipes { inner, mut outer } = Pipes::new(settings)?;
    let terminal = match request.terminal {
        true => {
            let root = Root::current().context("cannot open the rootfs")?;
            Some(terminal::open(&root, request.size)?)
        }
        false => None,
    };

    let cgroup = container.cgroup.as_ref().map(AsFd::as_fd);
    let fork_error =
        |error: std::io::Error| SetupError::during("cannot fork the exec process", error);
    let command = Successor::new().map_err(fork_error)?;

    let Forked::Parent(helper) = sys::clone3(0, cgroup).map_err(fork_error)? else {
        // This block runs in the helper, and never returns.
        drop((outer, failure));
        let pid_ns_entry = PidNsEntry { command, terminal: terminal.is_some() };
        match terminal {
            Some(terminal) => {
                drop(inner);
                if let Err(error) = terminal::attach_stdio(&terminal.slave) {
                    fail(
                        failure_writer,
                        &ExecFailure { code: NOT_EXECUTABLE, message: error.to_string() },
                    );
                }
                drop(terminal.master);
            }
            None => inner.install(),
        }

        let failed = match prepare_command(container, plan, request, &host_procfs, &failure_writer)
        {
            Ok(prepared) => prepared.exec(Some(&pid_ns_entry)),
            Err(error) => ExecFailure { code: NOT_EXECUTABLE, message: error.to_string() },
        };
        fail(failure_writer, &failed)
    };

    drop((inner, failure_writer));
    if let Some(terminal) = terminal {
        let master = terminal.master;
        outer.input = master.try_clone().ok();
        outer.output[0] = Some(master);
        outer.peer = Some(terminal.slave);
    }
    let helper = Process::find(helper).map_err(fork_error)?;
    Ok(PendingExec { helper, command, streams: outer, failure })
}

/// Runs in the forked child: gives up access to the host and prepares the command. Closes all
/// descriptors of the host except `report`, so the caller must exec or exit without dropping them.
fn prepare_command(
    container: &ContainerHandles,
    plan: &Plan,
    request: &ExecRequest,
    host_procfs: &Procfs,
    report: &OwnedFd,
) -> Result<process::Prepared, SetupError> {
    // Start a new session. The command inherits this process group and could signal all of it from
    // any PID namespace.
    nix::unistd::setsid().context("cannot create a session")?;
    process::set_process_attrs(plan, host_procfs)?;
    container.drop_host_access(report)?;
    let prepared = process::prepare_exec(plan, request, container.root)?;
    container.enter_pid_and_user_ns()?;
    Ok(prepared)
}

fn fail(report: OwnedFd, failure: &ExecFailure) -> ! {
    let mut report = fs::File::from(report);
    let _ = report.write_all(&[failure.code]);
    let _ = report.write_all(failure.message.as_bytes());
    sys::exit_now(failure.code.into())
}

/// Handles for the namespaces and cgroup that only the command joins.
struct ContainerHandles {
    /// The container's cgroup namespace.
    cgroups: fs::File,
    /// The container's PID namespace.
    pids: fs::File,
    /// The container's user namespace, if it has one.
    users: Option<fs::File>,
    /// The container's v2 cgroup.
    cgroup: Option<fs::File>,
    /// Device and inode of the container's original rootfs.
    root: Option<(u64, u64)>,
}

/// Joins the container's v1 cgroups and its UTS, IPC, network and mount namespaces, and opens the
/// rest. Uses namespace files, because a pidfd has no namespaces once init's main thread has
/// exited.
fn enter(settings: &Settings, init: &Process, plan: &Plan) -> Result<ContainerHandles, SetupError> {
    settings.enter_v1_groups()?;
    let cgroup = settings.open_cgroup_of(init.pid())?;
    let root = rustix::fs::stat(settings.dir.join(super::BARE_ROOT)).ok();
    let root = root.map(|found| (found.st_dev, found.st_ino));

    let enter = || {
        let open = |kind| sys::namespace_of(init.pid(), kind);
        let users = plan.ids.map(|_| open("user")).transpose()?;
        let handles =
            ContainerHandles { cgroups: open("cgroup")?, pids: open("pid")?, users, cgroup, root };
        let mounts = open("mnt")?;
        // An unprivileged user could have arranged these mounts to control the command's identity
        // and binary.
        if plan.ids.is_none() && !sys::is_in_own_userns(&mounts)? {
            return Err(std::io::Error::other(
                "the container's PID 1 has moved to a mount namespace in a nested user \
                 namespace; run the container with --init",
            ));
        }

        let joined_now = [open("uts")?, open("ipc")?, open("net")?, mounts];
        // Verify that init's PID was not reused while the files were opened.
        init.signal(0)?;
        joined_now.iter().try_for_each(|namespace| setns(namespace, CloneFlags::empty()))?;
        Ok(handles)
    };

    enter().context("cannot enter the container")
}

impl ContainerHandles {
    /// Enters the cgroup namespace, which hides the shim's cgroup, and closes all host descriptors
    /// before any container path is resolved (CVE-2024-21626).
    fn drop_host_access(&self, report: &OwnedFd) -> Result<(), SetupError> {
        setns(&self.cgroups, CloneFlags::CLONE_NEWCGROUP)
            .context("cannot enter the container's cgroup namespace")?;
        let users = self.users.as_ref().unwrap_or(&self.pids);
        sys::close_others(&[self.pids.as_fd(), users.as_fd(), report.as_fd()])
            .context("cannot close host file descriptors")
    }

    /// Enters the PID namespace for future children, then the user namespace, which drops all
    /// privileges beyond the container's.
    fn enter_pid_and_user_ns(&self) -> Result<(), SetupError> {
        setns(&self.pids, CloneFlags::CLONE_NEWPID)
            .context("cannot enter the container's pid namespace")?;
        self.users.as_ref().map_or(Ok(()), |users| enter_user_namespace(users.as_fd()))
    }
}

/// Kills the command and its process group, ignoring errors if it has already exited.
fn kill(command: &Process) {
    let _ = command.signal_group(libc::SIGKILL);
    let _ = command.signal(libc::SIGKILL);
}

/// Collects output until the command exits. Does not wait for its background processes.
fn collect(
    running: RunningExec,
    request: &ExecRequest,
    deadline: Option<Instant>,
) -> Result<ExecResult, SetupError> {
    let capacity = request.max_output.min(MAX_COLLECTED);
    let mut output = running.streams.output;
    for pipe in output.iter().flatten() {
        // Use non-blocking reads, because the container can also read the pipe and consume the data
        // after `poll`.
        fcntl(pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    }

    let mut collected = Vec::new();
    let mut timed_out = false;
    let end = loop {
        let remaining = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        if remaining.is_some_and(|remaining| remaining.is_zero()) && !timed_out {
            timed_out = true;
            if let Some(children) = &running.children {
                children.end(&running.process, libc::SIGKILL);
            }
            kill(&running.process);
        }

        let timeout = match (timed_out, remaining) {
            (false, Some(remaining)) => PollTimeout::try_from(remaining + Duration::from_millis(1))
                .unwrap_or(PollTimeout::MAX),
            _ => PollTimeout::NONE,
        };

        let mut fds = vec![PollFd::new(running.signals.as_fd(), PollFlags::POLLIN)];
        let mut tokens = vec![Token::Signals];
        for (index, fd) in output.iter().enumerate() {
            if let Some(fd) = fd {
                fds.push(PollFd::new(fd.as_fd(), PollFlags::POLLIN));
                tokens.push(Token::Output(index));
            }
        }
        let ready = wait_for(&mut fds, &tokens, timeout);
        drop(fds);

        let has_sigchld = ready.iter().any(|(token, _)| *token == Token::Signals);
        for (token, _) in &ready {
            if let Token::Output(index) = token {
                read_into(&mut output[*index], &mut collected, capacity);
            }
        }
        if has_sigchld && let Some(end) = reap(&running.process, &running.signals) {
            break end;
        }
    };

    drain(&mut output, &mut collected, capacity);
    // A command whose children were killed may have exited by itself.
    let exit_code = if timed_out { 128 + libc::SIGKILL } else { end.code() };
    Ok(ExecResult { exit_code, output: collected, timed_out })
}

/// Reads only the output that is already buffered, since child processes may keep the pipes open.
fn drain(output: &mut [Option<OwnedFd>], collected: &mut Vec<u8>, capacity: usize) {
    for fd in output {
        // Bound the loop, because they may also keep writing.
        for _ in 0..MAX_PIPE_SIZE / 4096 {
            if !fd.as_ref().is_some_and(is_ready) {
                break;
            }
            read_into(fd, collected, capacity);
        }
    }
}

fn is_ready(fd: &OwnedFd) -> bool {
    let mut fds = [PollFd::new(fd.as_fd(), PollFlags::POLLIN)];
    poll(&mut fds, PollTimeout::ZERO).is_ok_and(|count| count > 0)
}

/// Reads once from `fd`, discarding what exceeds `capacity`. Closes `fd` at EOF or on an error.
fn read_into(fd: &mut Option<OwnedFd>, collected: &mut Vec<u8>, capacity: usize) {
    let Some(pipe) = fd else { return };
    let mut buffer = [0u8; 4096];
    match nix::unistd::read(&*pipe, &mut buffer) {
        Err(Errno::EAGAIN | Errno::EINTR) => {}
        Ok(0) | Err(_) => *fd = None,
        Ok(count) => {
            let capacity = capacity.saturating_sub(collected.len());
            collected.extend_from_slice(&buffer[..count.min(capacity)]);
        }
    }
}

/// Relays the streams until the command exits, whether or not a client is attached.
fn relay_streams(
    running: RunningExec,
    request: &ExecRequest,
    client: Option<UnixStream>,
) -> Result<(), SetupError> {
    let mut relay = Relay::new(running.streams, None)?;
    relay.input_once = true;
    if let Some(client) = client.and_then(|client| Client::new(client, request.stdin).ok()) {
        let process = running.process.try_clone();
        relay.follows_client = Some(process?);
        relay.children = running.children;
        relay.attach(client);
    }

    loop {
        let mut fds = vec![PollFd::new(running.signals.as_fd(), PollFlags::POLLIN)];
        let mut tokens = vec![Token::Signals];
        let timeout = relay.register(&mut fds, &mut tokens);
        let ready = wait_for(&mut fds, &tokens, timeout);
        drop(fds);

        relay.handle(&ready);
        if ready.iter().any(|(token, _)| *token == Token::Signals)
            && let Some(end) = reap(&running.process, &running.signals)
        {
            let oom_killed = false;
            relay.finish(&exit_status(end, oom_killed));
            return Ok(());
        }
    }
}
