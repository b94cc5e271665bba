//! Seccomp filters. Profiles in Docker's JSON format are compiled to BPF once, and each container's
//! init loads the result with a single system call.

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
use crate::sys::{self, SockFilter};

/// The default profile. It allows the same system calls under the same conditions as Docker's
/// default profile (github.com/moby/profiles, seccomp, as of 2026-05-06).
const DEFAULT: &str = include_str!("seccomp/default.json");

/// A compiled filter: BPF instructions as `(code, jt, jf, k)` tuples, and the seccomp(2) flags.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Program {
    /// BPF instructions as (opcode, jump if true, jump if false, operand).
    code: Vec<(u16, u8, u8, u32)>,
    flags: u32,
}

/// An error from parsing or compiling a seccomp profile.
#[derive(Debug, thiserror::Error)]
enum ProfileError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("defaultAction is required when syscalls is set")]
    NoDefault,
    #[error("cannot set both architectures and archMap; remove one")]
    BothArchitectures,
    #[error("the rule for {0} has both name and names; remove name")]
    BothNames(String),
    #[error("unknown architecture {0:?}: expected a name such as SCMP_ARCH_X86_64")]
    Architecture(String),
    #[error("invalid kernel version {0:?}: expected a version such as \"4.8\"")]
    Kernel(String),
    #[error("invalid argument index {0}: expected 0 to 5")]
    Argument(u32),
    #[error("SCMP_ACT_NOTIFY is not supported")]
    Notify,
    #[error(
        "unsupported flag {0:?}; valid values: SECCOMP_FILTER_FLAG_LOG, \
         SECCOMP_FILTER_FLAG_SPEC_ALLOW"
    )]
    Flag(String),
    #[error("the filter needs {length} instructions, but the kernel limit is {max}")]
    Length { length: usize, max: usize },
}

impl Program {
    /// Installs the filter in the current process. This cannot be undone.
    pub(crate) fn load(&self) -> std::io::Result<()> {
        let filters: Vec<SockFilter> =
            self.code.iter().map(|&(code, jt, jf, k)| SockFilter { code, jt, jf, k }).collect();
        sys::load_seccomp(&filters, self.flags)
    }
}

/// Compiles the default profile for a container. Some rules depend on the container's
/// `capabilities`.
pub(crate) fn default_program(capabilities: u64) -> Result<Option<Program>, RuntimeError> {
    let mut program = program(DEFAULT, capabilities)?;
    if let Some(program) = &mut program {
        let guard =
            prefilter::build(Abi::NATIVE.family(), CapabilitySet::from_bits_retain(capabilities));
        program.code.splice(..0, guard.iter().map(|insn| (insn.code, insn.jt, insn.jf, insn.k)));
    }
    Ok(program)
}

/// Compiles a profile in Docker's JSON format. Returns `None` for an empty profile, which disables
/// filtering.
pub(crate) fn program(text: &str, capabilities: u64) -> Result<Option<Program>, RuntimeError> {
    let host = Host { native: Abi::NATIVE, kernel: kernel_version(), capabilities };
    read(text, &host)
        .map_err(|error| RuntimeError::Invalid(format!("invalid seccomp profile: {error}")))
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
    // Default to SPEC_ALLOW as runc does. Otherwise older kernels slow down filtered processes with
    // Spectre v4 mitigations.
    let Some(names) = names else { return Ok(SPEC_ALLOW) };
    let flag = |name: &String| match name.as_str() {
        // TSYNC is unnecessary because init is single-threaded.
        "SECCOMP_FILTER_FLAG_TSYNC" => Ok(0),
        "SECCOMP_FILTER_FLAG_LOG" => Ok(LOG),
        "SECCOMP_FILTER_FLAG_SPEC_ALLOW" => Ok(SPEC_ALLOW),
        _ => Err(ProfileError::Flag(name.clone())),
    };
    names.iter().try_fold(0, |flags, name| Ok(flags | flag(name)?))
}

/// Returns the major and minor version of the running kernel.
fn kernel_version() -> (u32, u32) {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|part| part.parse().ok());
    let mut next = || numbers.next().flatten().unwrap_or(0);
    (next(), next())
}

#[cfg(test)]
mod tests;
