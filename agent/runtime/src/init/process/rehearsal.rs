//! The last step of a rehearsal: checks that the command could be executed, and exits instead.
//!
//! A placeholder has no permissions. Once the capabilities that override permissions are dropped,
//! every lookup that depends on its content is therefore denied, whichever symlinks lead there. Such a
//! denial proves nothing, and passes.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use nix::errno::Errno;
use rustix::fs::Access;
use rustix::thread::CapabilitySet;

use super::{ExecFailure, Failure, Prepared, c_strings, execve_failure};
use crate::init_config::{Plan, Purpose};
use crate::rootfs::root_dir::Root;
use crate::spec::{PLACEHOLDER, has_option};
use crate::sys;

/// How a rehearsal reads a denied access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Denials {
    /// The real container would be denied too.
    Conclusive,
    /// The cause may be a placeholder, or an SELinux label that only applies after the exec.
    Inconclusive,
}

impl Denials {
    /// Returns `None` unless `plan` is a rehearsal.
    pub(super) fn of(plan: &Plan) -> Option<Self> {
        let mut mounts = plan.spec.mounts().iter().flatten();
        match plan.purpose {
            Purpose::Run => None,
            _ if !plan.label.is_empty() => Some(Self::Inconclusive),
            _ if mounts.any(|mount| has_option(mount, PLACEHOLDER)) => Some(Self::Inconclusive),
            Purpose::Rehearse => Some(Self::Conclusive),
        }
    }

    /// Removes the capabilities from `set` that would look into a placeholder.
    fn limit(self, set: u64) -> u64 {
        match self {
            Self::Conclusive => set,
            Self::Inconclusive => {
                set & !(CapabilitySet::DAC_OVERRIDE | CapabilitySet::DAC_READ_SEARCH).bits()
            }
        }
    }
}

impl Prepared {
    /// Exits successfully, unless the command is certain to fail.
    pub(super) fn rehearse(&self, denials: Denials) -> Result<ExecFailure, Failure> {
        match self.try_command(denials) {
            Err(Failure::Inaccessible) if denials == Denials::Inconclusive => sys::exit_now(0),
            Err(failure) => Err(failure),
            Ok(()) => sys::exit_now(0),
        }
    }

    /// Takes the steps of [`Self::become_command`] that depend on the container's files.
    fn try_command(&self, denials: Denials) -> Result<(), Failure> {
        let root = Root::current().map_err(denied("open the root"))?;
        let permitted = sys::permitted_capabilities().map_err(denied("read capabilities"))?;
        let set_capabilities = |effective, permitted| {
            sys::set_capabilities(effective, permitted, 0).map_err(denied("set capabilities"))
        };

        set_capabilities(denials.limit(permitted), permitted)?;
        let is_cwd_unknown = fs::metadata(self.cwd.join("."))
            .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
        set_capabilities(permitted, permitted)?;

        // The command's user enters any other directory, which may depend on a placeholder.
        match root.resolve_trusted(&self.cwd).filter(|_| !is_cwd_unknown) {
            Some((root, relative)) => self.enter_cwd(&root, &relative)?,
            None if self.lookup_depends_on_cwd() => return Ok(()),
            None => {}
        }

        self.drop_bounding_capabilities()?;
        self.switch_user()?;
        let of_command = if self.identity.uid == 0 { self.capabilities & permitted } else { 0 };
        let capabilities = denials.limit(of_command) & !CapabilitySet::CHECKPOINT_RESTORE.bits();
        set_capabilities(capabilities, capabilities)?;
        sys::prctl(libc::PR_SET_NO_NEW_PRIVS, 1).map_err(denied("set no_new_privs"))?;

        let program = self.find_executable()?;
        if rustix::fs::access(program.as_c_str(), Access::EXEC_OK) == Err(rustix::io::Errno::ACCESS)
        {
            return Err(Failure::Inaccessible);
        }
        match sys::exec_error(&program, &c_strings(&self.args), &c_strings(&self.env)) {
            // The interpreter is missing, or the file is for another machine.
            Some(error @ (Errno::ENOENT | Errno::ENOEXEC)) => Err(execve_failure(error)),
            // A security module may object to the tracing alone.
            _ => Ok(()),
        }
    }

    /// Returns whether the working directory decides which file the command's name refers to.
    fn lookup_depends_on_cwd(&self) -> bool {
        let name = &self.args[0];
        if name.contains('/') {
            return Path::new(name).is_relative();
        }
        let paths = self.env.iter().filter_map(|entry| entry.strip_prefix("PATH="));
        paths.flat_map(|path| path.split(':')).any(|dir| !dir.is_empty() && !dir.starts_with('/'))
    }
}

fn denied(step: &'static str) -> impl FnOnce(std::io::Error) -> Failure {
    move |error| Failure::Denied(format!("{step}: {error}"))
}
