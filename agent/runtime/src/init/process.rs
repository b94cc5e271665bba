//! Sets the user, limits and privileges of a container process and execs its command. Init and exec
//! share this code, so an exec gets the same restrictions as the container.

mod rehearsal;

use std::ffi::CString;
use std::fs::{self, File};
use std::io::Write;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::stat::fstat;
use nix::unistd::{
    Gid, Uid, dup2_stderr, dup2_stdin, dup2_stdout, setgroups, setresgid, setresuid,
};
use oci_spec::runtime::{PosixRlimitType, Process};
use rustix::fs::OFlags;
use rustix::thread::CapabilitySet;
use shoal_files::truncate_text::excerpt;

use self::rehearsal::Denials;
use super::terminal;
use super::user::{self, Identity};
use crate::error::{Context, SetupError};
use crate::init_config::{ExecRequest, Plan};
use crate::rootfs::root_dir::{DEV_NULL, Procfs, Root, TrustScope};
use crate::security::seccomp::Program;
use crate::sys::{self, Forked, Successor};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The shell exit code for a command that exists but cannot be executed.
pub(crate) const NOT_EXECUTABLE: u8 = 126;
/// The shell exit code for a command that was not found.
pub(crate) const NOT_FOUND: u8 = 127;

/// A command that could not be executed.
pub(crate) struct ExecFailure {
    /// [`NOT_EXECUTABLE`] or [`NOT_FOUND`].
    pub(crate) code: u8,
    pub(crate) message: String,
}

/// A command that is ready to drop its privileges and exec.
pub(crate) struct Prepared {
    args: Vec<String>,
    env: Vec<String>,
    cwd: PathBuf,
    identity: Identity,
    capabilities: u64,
    last_capability: u32,
    no_new_privileges: bool,
    seccomp: Option<Program>,
    /// Whether to run the command under a minimal init (`--init`).
    init: bool,
    apparmor: String,
    /// Set if the command is only checked.
    rehearsal: Option<Denials>,
}

/// The final step of entering a running container's PID namespace.
///
/// A container process with CAP_SYS_PTRACE can take over any process it can see (ptrace(2), "Ptrace
/// access mode checking"). The command is therefore prepared outside and forked into the namespace
/// only after it has dropped its privileges.
pub(crate) struct PidNsEntry {
    pub(crate) command: Successor,
    /// Whether the standard streams are a terminal.
    pub(crate) terminal: bool,
}

impl PidNsEntry {
    /// Forks into the PID namespace. Returns in the child, and the parent exits.
    fn enter(&self) -> std::io::Result<()> {
        if let Forked::Parent(_) = self.command.fork()? {
            sys::exit_now(0);
        }
        nix::unistd::setsid()?;
        if self.terminal {
            terminal::set_controlling()?;
        }
        // The parent-death signal is not inherited across fork.
        sys::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as _)
    }
}

/// Sets the OOM score adjustment, and the AppArmor profile and SELinux label for the next exec.
/// `procfs` must contain this process.
pub(crate) fn set_process_attrs(plan: &Plan, procfs: &Procfs) -> Result<(), SetupError> {
    let process = plan.spec.process().as_ref();
    // Always write the score, so that containers do not inherit the agent's OOM protection.
    let adjust = process.and_then(|process| process.oom_score_adj());
    let adjusted = procfs.write("self/oom_score_adj", &adjust.unwrap_or(0).to_string());
    // A failure matters only if the spec requests a score.
    if let (Some(adjust), Err(error)) = (adjust, adjusted) {
        return Err(SetupError::during(format!("set oom_score_adj {adjust}"), error));
    }

    let confine = || {
        if let Some(mut attribute) = open_apparmor_attr(&plan.apparmor, procfs, "exec")? {
            attribute.write_all(format!("exec {}", plan.apparmor).as_bytes())?;
        }
        match plan.label.as_str() {
            "" => Ok(()),
            label => procfs.write("self/attr/exec", label),
        }
    };
    confine().context("set the AppArmor profile or SELinux label")
}

/// Opens this process's AppArmor attribute file, or returns `None` if `profile` is empty.
fn open_apparmor_attr(
    profile: &str,
    procfs: &Procfs,
    attribute: &str,
) -> std::io::Result<Option<File>> {
    if profile.is_empty() {
        return Ok(None);
    }
    // With stacked security modules, AppArmor has its own subdirectory.
    let opened = match procfs.open(&format!("self/attr/apparmor/{attribute}")) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            procfs.open(&format!("self/attr/{attribute}"))
        }
        other => other,
    };
    opened.map(Some)
}

/// Prepares the container's main command. Creates the working directory if the image lacks it, as
/// Docker does.
pub(crate) fn prepare(root: &Root, plan: &Plan) -> Result<Prepared, SetupError> {
    let process = plan.spec.process().as_ref().ok_or(SetupError::NoProcess)?;
    let args = process.args().clone().unwrap_or_default();
    let env = process.env().clone().unwrap_or_default();
    let cwd = process.cwd().clone();
    if let Some((root, relative)) = root.resolve_trusted(&cwd) {
        // Any error is reported later, when changing into the directory.
        let _ = root.create_dir_all(&relative);
    }
    build(root, plan, process, args, env, cwd, &plan.user, plan.init)
}

/// The default terminal type, as in Docker.
const DEFAULT_TERM: &str = "TERM=xterm";

/// Merges an exec's environment over the container's. A name without `=` unsets the variable. The
/// default `TERM` depends on whether the exec has a terminal.
fn exec_env(mut env: Vec<String>, had_terminal: bool, request: &ExecRequest) -> Vec<String> {
    let name = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    if had_terminal && !request.terminal {
        env.retain(|entry| entry != DEFAULT_TERM);
    }
    if request.terminal && env.iter().all(|entry| name(entry) != "TERM") {
        env.push(DEFAULT_TERM.to_owned());
    }
    for entry in &request.env {
        env.retain(|existing| name(existing) != name(entry));
        if entry.contains('=') {
            env.push(entry.clone());
        }
    }
    env
}

/// Prepares an exec in a running container whose root this process has entered. `original_root` is
/// the device and inode of the root that the container was created with.
pub(crate) fn prepare_exec(
    plan: &Plan,
    request: &ExecRequest,
    original_root: Option<(u64, u64)>,
) -> Result<Prepared, SetupError> {
    let mut root = Root::current().context("open the root")?;
    let is_original =
        fstat(&root).is_ok_and(|found| Some((found.st_dev, found.st_ino)) == original_root);
    if let Some(ids) = plan.ids {
        super::idmap::set_fs_ids(ids)?;
        root = root.with_trust_scope(if is_original {
            TrustScope::Image
        } else {
            TrustScope::Nothing
        });
    }

    let process = plan.spec.process().as_ref().ok_or(SetupError::NoProcess)?;
    let container_env = process.env().clone().unwrap_or_default();
    let env = exec_env(container_env, plan.terminal, request);
    let container_cwd = process.cwd().clone();
    let cwd = if request.cwd.is_empty() { container_cwd } else { PathBuf::from(&request.cwd) };
    let user = if request.user.is_empty() { &plan.user } else { &request.user };
    let args = request.args.clone();

    let with_init = false;
    let mut prepared = build(&root, plan, process, args, env, cwd, user, with_init)?;
    if request.privileged {
        prepared.capabilities = u64::MAX;
        prepared.seccomp = None;
        prepared.no_new_privileges = false;
    }
    Ok(prepared)
}

/// Resolves the user and completes the environment. Also applies the resource limits to this
/// process, and gives its standard streams to that user.
#[allow(clippy::too_many_arguments)]
fn build(
    root: &Root,
    plan: &Plan,
    process: &Process,
    args: Vec<String>,
    mut env: Vec<String>,
    cwd: PathBuf,
    user: &str,
    init: bool,
) -> Result<Prepared, SetupError> {
    if args.is_empty() {
        return Err(SetupError::NoCommand);
    }

    let mounts = plan.spec.mounts().as_deref().unwrap_or_default();
    let identity = user::resolve(root, mounts, user, &plan.additional_groups)?;

    let has = |env: &[String], name: &str| {
        env.iter().any(|entry| entry.split_once('=').is_some_and(|(key, _)| key == name))
    };
    if !has(&env, "HOME") {
        env.push(format!("HOME={}", identity.home));
    }
    if !has(&env, "PATH") {
        env.push(format!("PATH={DEFAULT_PATH}"));
    }

    set_rlimits(process)?;
    chown_stdio(root, plan.ids.map_or(identity.uid, |ids| ids.to_host((identity.uid, 0)).0))?;

    Ok(Prepared {
        args,
        env,
        cwd,
        identity,
        capabilities: plan.capabilities,
        last_capability: plan.last_capability,
        no_new_privileges: process.no_new_privileges().unwrap_or(false),
        seccomp: plan.seccomp.clone(),
        init,
        apparmor: plan.apparmor.clone(),
        rehearsal: Denials::of(plan),
    })
}

/// Applies the process's resource limits, and the defaults for those that it does not set.
fn set_rlimits(process: &Process) -> Result<(), SetupError> {
    let limits = process.rlimits().iter().flatten();
    for limit in limits.clone() {
        sys::set_rlimit(resource(limit.typ()), limit.soft(), limit.hard())
            .with_context(|| format!("set limit {:?}", limit.typ()))?;
    }

    if limits.clone().all(|limit| limit.typ() != PosixRlimitType::RlimitNofile) {
        set_default_open_files().context("set the limit of open files")?;
    }
    if limits.clone().all(|limit| limit.typ() != PosixRlimitType::RlimitSigpending) {
        set_default_pending_signals().context("set the limit of pending signals")?;
    }
    Ok(())
}

/// Sets the soft open file limit to 1024, as in Docker 29, instead of inheriting the agent's. Some
/// programs iterate over every possible descriptor, and others fail above 1024 (select(2)).
fn set_default_open_files() -> std::io::Result<()> {
    let hard = sys::hard_rlimit(libc::RLIMIT_NOFILE)?.min(512 << 10);
    sys::set_rlimit(libc::RLIMIT_NOFILE, hard.min(1024), hard)
}

/// Limits pending signals to a quarter of the host's limit. The kernel counts them per UID, which
/// container root shares with host root, and timers need them too (timer_create(2)).
fn set_default_pending_signals() -> std::io::Result<()> {
    let limit = sys::hard_rlimit(libc::RLIMIT_SIGPENDING)? / 4;
    sys::set_rlimit(libc::RLIMIT_SIGPENDING, limit, limit)
}

/// Chowns the stdio pipes and terminal to `uid` so that /dev/stdout can be reopened. Replaces the
/// host's /dev/null with the container's, because its permissions could be changed through
/// /proc/self/fd.
pub(super) fn chown_stdio(root: &Root, uid: u32) -> Result<(), SetupError> {
    type Replace = fn(&OwnedFd) -> nix::Result<()>;
    let context = |error: nix::Error| {
        SetupError::during(format!("chown the standard streams to user {uid}"), error)
    };

    let (input, output, errors) = (std::io::stdin(), std::io::stdout(), std::io::stderr());
    let streams: [(BorrowedFd<'_>, Replace); 3] = [
        (input.as_fd(), |null| dup2_stdin(null)),
        (output.as_fd(), |null| dup2_stdout(null)),
        (errors.as_fd(), |null| dup2_stderr(null)),
    ];

    for (stream, replace) in streams {
        let found = nix::sys::stat::fstat(stream).map_err(context)?;
        match found.st_mode & libc::S_IFMT {
            libc::S_IFIFO => {
                nix::unistd::fchown(stream, Some(Uid::from_raw(uid)), None).map_err(context)?;
            }
            libc::S_IFCHR if found.st_rdev == nix::sys::stat::makedev(DEV_NULL.0, DEV_NULL.1) => {
                replace(&open_null(root).map_err(context)?).map_err(context)?;
            }
            libc::S_IFCHR if nix::sys::stat::major(found.st_rdev) == super::terminal::MAJOR => {
                // As in runc, tolerate a read-only /dev.
                let _ = nix::unistd::fchown(stream, Some(Uid::from_raw(uid)), None);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Opens the container's /dev/null, or an empty pipe if the container has removed it.
fn open_null(root: &Root) -> nix::Result<OwnedFd> {
    match root.open_device("/dev/null", DEV_NULL) {
        Ok(null) => Ok(null),
        Err(_) => nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC).map(|(read, _)| read),
    }
}

fn execve_failure(error: Errno) -> Failure {
    match error {
        Errno::ENOENT => Failure::NotFound,
        Errno::ENOEXEC => Failure::Denied(
            "exec format error: the file is not executable on this machine".to_owned(),
        ),
        error => Failure::Denied(error.desc().to_lowercase()),
    }
}

impl Prepared {
    /// Returns whether the process or its children can have CAP_SYS_ADMIN.
    pub(crate) fn may_mount(&self) -> bool {
        self.capabilities & CapabilitySet::SYS_ADMIN.bits() != 0
    }

    /// Returns the UID that the command will run as.
    pub(crate) fn uid(&self) -> u32 {
        self.identity.uid
    }

    /// Drops privileges and execs the command, first forking into another PID namespace if
    /// `pid_ns_entry` is set. Returns only on failure.
    pub(crate) fn exec(self, pid_ns_entry: Option<&PidNsEntry>) -> ExecFailure {
        let name = excerpt(&self.args[0]);
        let outcome = match self.rehearsal {
            Some(denials) => self.rehearse(denials),
            None => self.become_command(pid_ns_entry),
        };
        outcome.unwrap_or_else(|failure| match failure {
            Failure::NotFound => ExecFailure {
                code: NOT_FOUND,
                message: match name.contains('/') {
                    true => format!("exec: {name:?}: no such file or directory in the image"),
                    false => format!("exec: {name:?}: executable file not found in $PATH"),
                },
            },
            Failure::Inaccessible => {
                let message = format!("exec: {name:?}: permission denied");
                ExecFailure { code: NOT_EXECUTABLE, message }
            }
            Failure::Denied(reason) => {
                let message = format!("exec: {name:?}: {reason}");
                ExecFailure { code: NOT_EXECUTABLE, message }
            }
        })
    }

    /// Drops privileges step by step and execs the command. Returns only on failure. A working
    /// directory that resolves through trusted symlinks only is entered with full privileges. Any
    /// other is entered later, as the command's user.
    fn become_command(self, pid_ns_entry: Option<&PidNsEntry>) -> Result<ExecFailure, Failure> {
        let root =
            Root::current().map_err(|error| Failure::Denied(format!("open the root: {error}")))?;
        let image_cwd = root.resolve_trusted(&self.cwd);
        if let Some((root, relative)) = &image_cwd {
            self.enter_cwd(root, relative)?;
        }

        self.drop_bounding_capabilities()?;

        let open_init_profile = || match self.init {
            true => open_apparmor_attr(&self.apparmor, &root.procfs()?, "current"),
            false => Ok(None),
        };
        let profile_error = |error: std::io::Error| {
            Failure::Denied(format!("apply the AppArmor profile to init: {error}"))
        };
        // Open the file before seccomp can forbid it. When forking into another PID namespace, the
        // child must open its own.
        let profile_file =
            if pid_ns_entry.is_none() { open_init_profile().map_err(profile_error)? } else { None };

        self.switch_user()?;
        let permitted = sys::permitted_capabilities()
            .map_err(|error| Failure::Denied(format!("read capabilities: {error}")))?;
        // Only root keeps capabilities. As in Docker, a setuid program can regain those in the
        // bounding set.
        let command_caps = if self.identity.uid == 0 { self.capabilities & permitted } else { 0 };
        // Without no_new_privs, loading a seccomp filter requires CAP_SYS_ADMIN (seccomp(2)), so
        // hold it until the filter is loaded.
        let filter_needs_admin = self.seccomp.is_some() && !self.no_new_privileges;
        let admin = CapabilitySet::SYS_ADMIN.bits();
        let setup_caps = if filter_needs_admin { command_caps | admin } else { command_caps };
        // Drop CAP_CHECKPOINT_RESTORE for now: a container path could use it to reach the mapped
        // host libraries through /proc/self/map_files. Root regains it on execve.
        let effective_caps = command_caps & !CapabilitySet::CHECKPOINT_RESTORE.bits();

        let set_capabilities = |effective, permitted| {
            sys::set_capabilities(effective, permitted, 0)
                .map_err(|error| Failure::Denied(format!("set capabilities: {error}")))
        };
        // Look up the container's paths without the extra capabilities.
        set_capabilities(effective_caps, setup_caps)?;

        if image_cwd.is_none() {
            self.enter_cwd(&root, &self.cwd)?;
        }
        let program = self.find_executable()?;
        // Raise them again for loading the filter.
        set_capabilities(setup_caps, setup_caps)?;

        if self.no_new_privileges {
            sys::prctl(libc::PR_SET_NO_NEW_PRIVS, 1).map_err(|e| Failure::Denied(e.to_string()))?;
        }
        // Kill the container if the shim dies. This must follow the user change, which clears it.
        sys::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as _)
            .map_err(|error| Failure::Denied(error.to_string()))?;
        // Prevent container processes from inspecting this process. The user change may have reset
        // the flag (fs.suid_dumpable).
        sys::prctl(libc::PR_SET_DUMPABLE, 0).map_err(|error| Failure::Denied(error.to_string()))?;

        let args: Vec<CString> = c_strings(&self.args);
        let env: Vec<CString> = c_strings(&self.env);
        sys::close_from_on_exec(3).map_err(|e| Failure::Denied(e.to_string()))?;
        if let Some(filter) = &self.seccomp {
            filter.load().map_err(|error| Failure::Denied(format!("load seccomp: {error}")))?;
        }
        if setup_caps != effective_caps {
            set_capabilities(effective_caps, command_caps)?;
        }

        if let Some(pid_ns_entry) = pid_ns_entry {
            pid_ns_entry.enter().map_err(|error| {
                Failure::Denied(format!("enter the container's PID namespace: {error}"))
            })?;
        }

        if self.init {
            let profile_file = if pid_ns_entry.is_some() {
                open_init_profile().map_err(profile_error)?
            } else {
                profile_file
            };
            // The init process has the command's privileges and seccomp filter. It never execs, so
            // change its profile now, or the container could not signal it.
            if let Some(mut attribute) = profile_file {
                attribute
                    .write_all(format!("changeprofile {}", self.apparmor).as_bytes())
                    .map_err(profile_error)?;
            }
            super::reaper::fork_command(pid_ns_entry.is_some());
        }

        sys::reset_signals();
        match nix::unistd::execve(&program, &args, &env) {
            Ok(never) => match never {},
            Err(error) => Err(execve_failure(error)),
        }
    }

    /// Removes the capabilities that the container may not have from the bounding set.
    fn drop_bounding_capabilities(&self) -> Result<(), Failure> {
        for capability in
            (0..=self.last_capability).filter(|n| self.capabilities & (1u64 << n) == 0)
        {
            sys::prctl(libc::PR_CAPBSET_DROP, capability.into())
                .map_err(|error| Failure::Denied(format!("drop a capability: {error}")))?;
        }
        Ok(())
    }

    /// Changes to the command's user and groups, and keeps the permitted capabilities.
    fn switch_user(&self) -> Result<(), Failure> {
        let denied = |what: &str| {
            let what = what.to_owned();
            move |error: Errno| Failure::Denied(format!("{what}: {}", error.desc()))
        };
        let identity = &self.identity;
        let (uid, gid) = (Uid::from_raw(identity.uid), Gid::from_raw(identity.gid));
        let groups: Vec<Gid> = identity.groups.iter().map(|gid| Gid::from_raw(*gid)).collect();

        sys::prctl(libc::PR_SET_KEEPCAPS, 1).map_err(|e| Failure::Denied(e.to_string()))?;
        setgroups(&groups).map_err(denied("set groups"))?;
        setresgid(gid, gid, gid).map_err(denied("set the group"))?;
        setresuid(uid, uid, uid).map_err(denied("set the user"))?;
        Ok(())
    }

    fn enter_cwd(&self, root: &Root, relative: &Path) -> Result<(), Failure> {
        let cwd = if self.cwd.as_os_str().is_empty() { Path::new("/") } else { &self.cwd };
        let enter = || {
            if cwd.is_relative() {
                return Err(std::io::Error::other("it is not an absolute path"));
            }
            nix::unistd::fchdir(root.open(relative, OFlags::PATH | OFlags::DIRECTORY)?)?;
            // getcwd fails if the directory is outside the root.
            std::env::current_dir().map(drop)
        };

        enter().map_err(|error| {
            let reason = match error.raw_os_error() {
                Some(libc::ELOOP) => {
                    "a symlink leads out of the container or forms a loop".to_owned()
                }
                Some(libc::ENOENT) => "no such directory in the container".to_owned(),
                _ => error.to_string(),
            };
            Failure::Denied(format!(
                "working directory {}: {reason}",
                excerpt(&cwd.to_string_lossy())
            ))
        })
    }

    /// Finds the executable. A name without a slash is looked up in the container's PATH.
    fn find_executable(&self) -> Result<CString, Failure> {
        let name = &self.args[0];
        let c_string = |path: &Path| {
            use std::os::unix::ffi::OsStrExt as _;
            CString::new(path.as_os_str().as_bytes())
                .map_err(|_| Failure::Denied("the name contains a NUL byte".to_owned()))
        };

        if name.contains('/') {
            return match check_executable(Path::new(name)) {
                Ok(()) => c_string(Path::new(name)),
                Err(failure) => Err(failure),
            };
        }

        let path = self.env.iter().rev().find_map(|entry| entry.strip_prefix("PATH="));
        let mut failure = Failure::NotFound;
        for dir in path.unwrap_or(DEFAULT_PATH).split(':').filter(|dir| !dir.is_empty()) {
            let candidate = Path::new(dir).join(name);
            match check_executable(&candidate) {
                Ok(()) => return c_string(&candidate),
                Err(Failure::NotFound) => {}
                // An inaccessible directory may have the program.
                Err(_) if matches!(failure, Failure::Inaccessible) => {}
                Err(other) => failure = other,
            }
        }
        Err(failure)
    }
}

enum Failure {
    NotFound,
    /// The permissions deny access to the file.
    Inaccessible,
    Denied(String),
}

fn check_executable(path: &Path) -> Result<(), Failure> {
    let found = match fs::metadata(path) {
        Ok(found) => found,
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            return Err(Failure::Inaccessible);
        }
        Err(_) => return Err(Failure::NotFound),
    };
    if found.permissions().mode() & 0o7777 == 0 {
        return Err(Failure::Inaccessible);
    }
    if found.is_dir() {
        return Err(Failure::Denied("is a directory".to_owned()));
    }
    if found.permissions().mode() & 0o111 == 0 {
        return Err(Failure::Denied("permission denied: it is not executable".to_owned()));
    }
    Ok(())
}

fn c_strings(texts: &[String]) -> Vec<CString> {
    // C strings cannot contain NUL, so truncate there.
    let cut = |text: &String| text.split('\0').next().unwrap_or_default().to_owned();
    texts.iter().filter_map(|text| CString::new(cut(text)).ok()).collect()
}

fn resource(kind: PosixRlimitType) -> u32 {
    match kind {
        PosixRlimitType::RlimitCpu => libc::RLIMIT_CPU,
        PosixRlimitType::RlimitFsize => libc::RLIMIT_FSIZE,
        PosixRlimitType::RlimitData => libc::RLIMIT_DATA,
        PosixRlimitType::RlimitStack => libc::RLIMIT_STACK,
        PosixRlimitType::RlimitCore => libc::RLIMIT_CORE,
        PosixRlimitType::RlimitRss => libc::RLIMIT_RSS,
        PosixRlimitType::RlimitNproc => libc::RLIMIT_NPROC,
        PosixRlimitType::RlimitNofile => libc::RLIMIT_NOFILE,
        PosixRlimitType::RlimitMemlock => libc::RLIMIT_MEMLOCK,
        PosixRlimitType::RlimitAs => libc::RLIMIT_AS,
        PosixRlimitType::RlimitLocks => libc::RLIMIT_LOCKS,
        PosixRlimitType::RlimitSigpending => libc::RLIMIT_SIGPENDING,
        PosixRlimitType::RlimitMsgqueue => libc::RLIMIT_MSGQUEUE,
        PosixRlimitType::RlimitNice => libc::RLIMIT_NICE,
        PosixRlimitType::RlimitRtprio => libc::RLIMIT_RTPRIO,
        PosixRlimitType::RlimitRttime => libc::RLIMIT_RTTIME,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exec_env_overrides_container_env() {
        let strings = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        for (own, had_terminal, terminal, given, expected) in [
            ("A=1 B=2", false, false, "B=3 C=4", "A=1 B=3 C=4"),
            ("A=1 B=2", false, false, "B X", "A=1"),
            ("A=1", false, true, "", "A=1 TERM=xterm"),
            ("A=1 TERM=xterm", true, false, "", "A=1"),
            ("TERM=vt100", true, false, "", "TERM=vt100"),
            ("TERM=vt100", false, true, "", "TERM=vt100"),
            ("A=1", false, true, "TERM=screen", "A=1 TERM=screen"),
        ] {
            let request = ExecRequest { env: strings(given), terminal, ..ExecRequest::default() };
            let found = exec_env(strings(own), had_terminal, &request);
            assert_eq!(found, strings(expected), "{own} {given}");
        }
    }
}
