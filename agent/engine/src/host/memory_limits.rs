//! The memory limits of work that untrusted input controls. They scale with the host's memory, and
//! the agent's `helper-memory` and `build-memory` settings raise them.

use std::fmt;

use shoal_image::build::GitMemoryLimit;
use shoal_proto::ByteSize;

const MIB: u64 = 1 << 20;

/// A kind of helper process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Helper {
    /// A restic command that loads a repository's index, which grows with the repository.
    ResticTransfer,
    /// A restic command that reads only keys, locks and the list of snapshots.
    ResticQuery,
    /// A Git command that fetches or archives a commit.
    GitTransfer,
    /// A Git command that writes no files. The leader runs many at once.
    GitQuery,
    /// The trial parse of an uploaded project or a commit.
    ComposeParser,
}

impl Helper {
    /// Returns the divisor that gives this helper's share of `helper-memory`, and its minimum in
    /// bytes.
    fn share(self) -> (u64, u64) {
        match self {
            Self::ResticTransfer => (1, 0),
            Self::ResticQuery | Self::GitTransfer => (8, 384 * MIB),
            Self::GitQuery => (32, 128 * MIB),
            Self::ComposeParser => (32, 192 * MIB),
        }
    }
}

/// The memory limits of one node.
#[derive(Debug, Clone, Copy)]
pub struct MemoryLimits {
    helper_bytes: u64,
    build_step_bytes: Option<u64>,
    source_builds_bytes: u64,
}

/// One limit. It is displayed with the setting that raises it, to follow "needs more than".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryLimit {
    /// The limit.
    pub bytes: u64,
    setting: &'static str,
    /// The value of the setting that doubles the limit, in bytes.
    doubled_setting: u64,
}

impl MemoryLimits {
    /// Returns the limits for this host, given the agent's settings in bytes.
    #[must_use]
    pub fn new(helper_memory: Option<u64>, build_memory: Option<u64>) -> Self {
        Self::for_host(super::host_memory().0, helper_memory, build_memory)
    }

    fn for_host(host_bytes: u64, helper_memory: Option<u64>, build_memory: Option<u64>) -> Self {
        Self {
            helper_bytes: helper_memory.unwrap_or(scale(host_bytes, 4, 768 * MIB)),
            build_step_bytes: build_memory,
            source_builds_bytes: scale(host_bytes, 2, 256 * MIB).max(build_memory.unwrap_or(0)),
        }
    }

    /// Returns the limit of each process of a helper.
    #[must_use]
    pub fn helper(&self, helper: Helper) -> MemoryLimit {
        let (divisor, minimum) = helper.share();
        let bytes = scale(self.helper_bytes, divisor, minimum).min(self.helper_bytes);
        let doubled_setting = bytes.saturating_mul(2 * divisor);
        MemoryLimit { bytes, setting: "helper-memory", doubled_setting }
    }

    /// Returns the limit of each Git process of a build that no Git source has started.
    pub(crate) fn builder_git(&self) -> MemoryLimit {
        let bytes = self.helper_bytes.max(GitMemoryLimit::default().bytes);
        MemoryLimit { bytes, setting: "helper-memory", doubled_setting: bytes.saturating_mul(2) }
    }

    /// Returns the limit of each `RUN` step of any build, if the operator has set one.
    pub(crate) fn build_step(&self) -> Option<MemoryLimit> {
        self.build_step_bytes.map(MemoryLimit::of_builds)
    }

    /// Returns the limit that the `RUN` steps of all Git sources share.
    pub(crate) fn source_builds(&self) -> MemoryLimit {
        MemoryLimit::of_builds(self.source_builds_bytes)
    }

    /// Returns the limit that the file lists of their `COPY` and `ADD` steps share in the agent.
    pub(crate) fn source_copies(&self) -> MemoryLimit {
        MemoryLimit { bytes: scale(self.source_builds_bytes, 4, 0), ..self.source_builds() }
    }
}

/// Returns a fraction of `bytes` in whole MiB, or `minimum` if that is more.
fn scale(bytes: u64, divisor: u64, minimum: u64) -> u64 {
    (bytes / divisor / MIB * MIB).max(minimum)
}

impl MemoryLimit {
    fn of_builds(bytes: u64) -> Self {
        Self { bytes, setting: "build-memory", doubled_setting: bytes.saturating_mul(2) }
    }

    /// Returns the limit as the OCI runtime spec represents it.
    pub(crate) fn signed_bytes(self) -> i64 {
        i64::try_from(self.bytes).unwrap_or(i64::MAX)
    }
}

impl fmt::Display for MemoryLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} of memory; to double the limit, set {} = \"{}m\" in agent.toml and restart the agent",
            ByteSize(self.bytes),
            self.setting,
            self.doubled_setting.div_ceil(MIB)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::Helper::{ComposeParser, GitQuery, GitTransfer, ResticQuery, ResticTransfer};
    use super::*;

    const HELPERS: [Helper; 5] =
        [ResticTransfer, ResticQuery, GitTransfer, GitQuery, ComposeParser];

    #[test]
    fn limits_scale_with_the_host_and_follow_the_settings() {
        // All sizes are in MiB.
        for (host, helper_memory, build_memory, helpers, source_builds) in [
            (0, None, None, [768, 384, 384, 128, 192], 256),
            (2048, None, None, [768, 384, 384, 128, 192], 1024),
            (65536, None, None, [16384, 2048, 2048, 512, 512], 32768),
            (2048, Some(8192), Some(1536), [8192, 1024, 1024, 256, 256], 1536),
            (2048, Some(160), Some(64), [160, 160, 160, 128, 160], 1024),
        ] {
            let bytes = |setting: Option<u64>| setting.map(|size| size * MIB);
            let limits =
                MemoryLimits::for_host(host * MIB, bytes(helper_memory), bytes(build_memory));
            assert_eq!(HELPERS.map(|helper| limits.helper(helper).bytes / MIB), helpers);
            assert_eq!(limits.source_builds().bytes / MIB, source_builds);
        }
    }

    #[test]
    fn suggested_setting_doubles_the_limit() {
        for host in [1 << 30, 23 << 30, 1 << 40] {
            for helper in HELPERS {
                let limit = MemoryLimits::for_host(host, None, None).helper(helper);
                let raised = MemoryLimits::for_host(host, Some(limit.doubled_setting), None);
                assert_eq!(raised.helper(helper).bytes, 2 * limit.bytes, "{helper:?}");
            }
        }
    }
}
