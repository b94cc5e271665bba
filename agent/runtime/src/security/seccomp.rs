//! System-call filters: profiles in Docker's JSON form, compiled to BPF here, once, and loaded
//! by each container's init with one system call.

mod abi;
mod arg_width;
mod bpf;
mod compile;
mod condition;
mod prefilter;
mod profile;

use abi::Abi;
use profile::{Host, Profile};
use rustix::thread::CapabilitySet;
use serde::{Deserialize, Serialize};

use crate::error::RuntimeError;
use crate::sys::{self, Filter};

/// What programs need, and nothing that reaches past the container: the same calls under the same
/// conditions as in Docker's default profile (github.com/moby/profiles, seccomp, of 2026-05-06).
const DEFAULT: &str = include_str!("seccomp/default.json");

/// A compiled filter: four fields an instruction, and flags of seccomp(2).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Program {
    code: Vec<(u16, u8, u8, u32)>,
    flags: u32,
}

/// Why a profile can't be had.
#[derive(Debug, thiserror::Error)]
enum ProfileError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("it has system calls but no defaultAction")]
    NoDefault,
    #[error("it has both architectures and archMap; leave one out")]
    BothArchitectures,
    #[error("the rule for {0} has both name and names; leave name out")]
    BothNames(String),
    #[error("{0:?} is no architecture; they are named as SCMP_ARCH_X86_64")]
    Architecture(String),
    #[error("{0:?} is no kernel version; write it as \"4.8\"")]
    Kernel(String),
    #[error("system calls have no argument {0}; they are counted from 0 to 5")]
    Argument(u32),
    #[error("SCMP_ACT_NOTIFY asks another program for its decision, which is not supported")]
    Notify,
    #[error("{0:?} is no flag that can be set; there are SECCOMP_FILTER_FLAG_LOG and _SPEC_ALLOW")]
    Flag(String),
    #[error("it takes {length} instructions, and the kernel {most} at the most")]
    Length { length: usize, most: usize },
}

impl Program {
    /// Puts the filter in force for this process, for good.
    pub(crate) fn load(&self) -> std::io::Result<()> {
        let filters: Vec<Filter> =
            self.code.iter().map(|&(code, jt, jf, k)| Filter { code, jt, jf, k }).collect();
        sys::load_seccomp(&filters, self.flags)
    }
}

/// The default profile for a container with those capabilities (`CAP_…`): some rules hold only
/// with or without one.
pub(crate) fn default_program(capabilities: u64) -> Result<Option<Program>, RuntimeError> {
    let mut program = program(DEFAULT, capabilities)?;
    if let Some(program) = &mut program {
        let guard =
            prefilter::guard(Abi::NATIVE.family(), CapabilitySet::from_bits_retain(capabilities));
        program.code.splice(..0, guard.iter().map(|one| (one.code, one.jt, one.jf, one.k)));
    }
    Ok(program)
}

/// The same of a profile in Docker's JSON form. None when it is empty, which means no filter.
pub(crate) fn program(text: &str, capabilities: u64) -> Result<Option<Program>, RuntimeError> {
    let host = Host { native: Abi::NATIVE, kernel: kernel(), capabilities };
    read(text, &host).map_err(|error| RuntimeError::Invalid(format!("seccomp profile: {error}")))
}

fn read(text: &str, host: &Host) -> Result<Option<Program>, ProfileError> {
    let profile: Profile = serde_json::from_str(text)?;
    if profile.default_action.is_none() && profile.syscalls.is_empty() {
        return Ok(None);
    }
    let filters = compile::compile(&profile, host)?;
    let code = filters.iter().map(|filter| (filter.code, filter.jt, filter.jf, filter.k)).collect();
    Ok(Some(Program { code, flags: flags(profile.flags.as_deref())? }))
}

fn flags(names: Option<&[String]>) -> Result<u32, ProfileError> {
    const LOG: u32 = 1 << 1;
    const SPEC_ALLOW: u32 = 1 << 2;
    // As with runc: without it, older kernels slow every filtered program down (Spectre v4).
    let Some(names) = names else { return Ok(SPEC_ALLOW) };
    let flag = |name: &String| match name.as_str() {
        // For the threads of one that has several; init has one.
        "SECCOMP_FILTER_FLAG_TSYNC" => Ok(0),
        "SECCOMP_FILTER_FLAG_LOG" => Ok(LOG),
        "SECCOMP_FILTER_FLAG_SPEC_ALLOW" => Ok(SPEC_ALLOW),
        _ => Err(ProfileError::Flag(name.clone())),
    };
    names.iter().try_fold(0, |flags, name| Ok(flags | flag(name)?))
}

/// The kernel's first two numbers.
fn kernel() -> (u32, u32) {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|part| part.parse().ok());
    let mut next = || numbers.next().flatten().unwrap_or(0);
    (next(), next())
}

#[cfg(test)]
mod tests;
