//! Creates a user namespace, and the namespaces it owns, in a short-lived child process.
//!
//! A namespace is owned by its creator's user namespace. Init cannot be the creator, because it
//! must remain root on the host until its mounts are set up.

use std::fs::{self, File};
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use nix::sched::{CloneFlags, unshare};
use nix::unistd::Uid;

use crate::error::{Context, SetupError};
use crate::init_config::IdRange;
use crate::sys::{self, Forked};

/// Open handles to a user namespace and the namespaces it owns.
pub(crate) struct UserNamespace {
    pub(crate) user: File,
    /// Namespaces owned by the user namespace.
    pub(crate) others: Vec<File>,
}

const OWNED: [(CloneFlags, &str); 3] = [
    (CloneFlags::CLONE_NEWNET, "net"),
    (CloneFlags::CLONE_NEWIPC, "ipc"),
    (CloneFlags::CLONE_NEWUTS, "uts"),
];

/// Returns the subset of the `CLONE_*` flags that is created inside the user namespace.
pub(crate) fn owned(namespaces: u64) -> u64 {
    OWNED.iter().fold(0, |set, (flag, _)| set | (namespaces & flag.bits() as u64))
}

/// Creates a user namespace mapped to `range`, and inside it the `namespaces` (`CLONE_*` flags).
pub(crate) fn create(range: IdRange, namespaces: u64) -> Result<UserNamespace, SetupError> {
    let describe =
        |error: std::io::Error| SetupError::during("cannot create a user namespace", error);
    let (mut parent_end, child_end) = UnixStream::pair().map_err(describe)?;
    let owners = [IdRange::NAMESPACE_OWNERS, range].map(random_uid);

    let child = match sys::fork().map_err(describe)? {
        Forked::Child => {
            drop(parent_end);
            run_child(child_end, owners, namespaces)
        }
        Forked::Parent(pid) => pid,
    };
    drop(child_end);

    let result = collect(&mut parent_end, child, range, namespaces);
    // The child is waiting to be killed or has already exited.
    let _ = sys::send_signal(child, libc::SIGKILL);
    let _ = sys::wait(child);
    result
}

/// Runs in the child. After each step, sends the parent 0 on success or the errno.
fn run_child(mut parent: UnixStream, [owner, spare]: [u32; 2], namespaces: u64) -> ! {
    let report = |parent: &mut UnixStream, done: nix::Result<()>| {
        let code = done.map_or_else(|error| error as i32, |()| 0);
        if parent.write_all(&code.to_ne_bytes()).is_err() || code != 0 {
            sys::exit_now(1);
        }
    };
    let owned = match become_owner(owner) {
        // The agent itself runs in a user namespace that does not map this UID.
        Err(nix::Error::EINVAL) => become_owner(spare),
        owned => owned,
    };
    report(&mut parent, owned.and_then(|()| unshare(CloneFlags::CLONE_NEWUSER)));

    // Wait until the parent has written the ID maps.
    let mut word = [0];
    if parent.read_exact(&mut word).is_err() {
        sys::exit_now(1);
    }
    let flags = CloneFlags::from_bits_truncate(namespaces as i32);
    report(&mut parent, unshare(flags));
    // Keep the namespaces alive until the parent has opened them.
    let _ = parent.read_exact(&mut word);
    sys::exit_now(0)
}

/// Picks a random UID from `range` to own the user namespace, so that another container is unlikely
/// to share it.
///
/// Every outside process with the owner's UID has full capabilities in the namespace
/// (user_namespaces(7)). Inotify instances, message queues and pending signals are also charged to
/// that UID. Root in a container without a user namespace can assume any UID and could find this
/// one by brute force.
fn random_uid(range: IdRange) -> u32 {
    let random = RandomState::new().build_hasher().finish();
    range.uid + (random % u64::from(range.count)) as u32
}

fn become_owner(uid: u32) -> nix::Result<()> {
    let system = |error: std::io::Error| nix::Error::from_raw(error.raw_os_error().unwrap_or(0));
    nix::unistd::seteuid(Uid::from_raw(uid))?;
    // `seteuid` cleared the effective capabilities. Some hosts require them to create a user
    // namespace.
    let all = sys::permitted_capabilities().map_err(system)?;
    sys::set_capabilities(all, all, 0).map_err(system)
}

/// Runs in the parent. Writes the ID maps, lets the child create the other namespaces, and opens
/// them.
fn collect(
    child: &mut UnixStream,
    pid: libc::pid_t,
    range: IdRange,
    namespaces: u64,
) -> Result<UserNamespace, SetupError> {
    let read_status = |child: &mut UnixStream, context: &'static str| {
        let mut code = [0; 4];
        child.read_exact(&mut code).context(context)?;
        match i32::from_ne_bytes(code) {
            0 => Ok(()),
            code => Err(SetupError::during(context, std::io::Error::from_raw_os_error(code))),
        }
    };

    read_status(child, "cannot create a user namespace")?;
    for (file, first) in [("uid_map", range.uid), ("gid_map", range.gid)] {
        fs::write(format!("/proc/{pid}/{file}"), format!("0 {first} {}\n", range.count))
            .with_context(|| format!("cannot set the {file} of a user namespace"))?;
    }
    child.write_all(&[1]).context("cannot create a user namespace")?;
    read_status(child, "cannot create namespaces in a user namespace")?;

    let open = |name: &str| {
        let path = format!("/proc/{pid}/ns/{name}");
        File::open(&path).with_context(|| format!("cannot open {path}"))
    };
    let others = OWNED.iter().filter(|(flag, _)| namespaces & flag.bits() as u64 != 0);
    Ok(UserNamespace {
        user: open("user")?,
        others: others.map(|(_, name)| open(name)).collect::<Result<_, _>>()?,
    })
}
