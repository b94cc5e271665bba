//! Parses seccomp profiles in the Docker and OCI format (`docker run --security-opt seccomp=FILE`)
//! and selects the rules that apply to a container.

use serde::{Deserialize, Deserializer};

use super::ProfileError;
use super::abi::Abi;

/// The facts that a rule's `includes` and `excludes` conditions test.
#[derive(Debug, Clone, Copy)]
pub(super) struct Host {
    /// The machine's native ABI.
    pub(super) native: Abi,
    /// Kernel version as `(major, minor)`.
    pub(super) kernel: (u32, u32),
    /// The container's capability bounding set.
    pub(super) capabilities: u64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Profile {
    pub(super) default_action: Option<Action>,
    pub(super) default_errno_ret: Option<u16>,
    #[serde(default, deserialize_with = "or_default")]
    architectures: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    arch_map: Vec<ArchMap>,
    /// Filter flags. An absent list differs from an empty list.
    pub(super) flags: Option<Vec<String>>,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) syscalls: Vec<Rule>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ArchMap {
    architecture: String,
    #[serde(default, deserialize_with = "or_default")]
    sub_architectures: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Rule {
    /// Single syscall name, used by profiles from before 2017.
    #[serde(default)]
    name: String,
    #[serde(default, deserialize_with = "or_default")]
    names: Vec<String>,
    pub(super) action: Action,
    pub(super) errno_ret: Option<u16>,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) args: Vec<Argument>,
    #[serde(default, deserialize_with = "or_default")]
    includes: Condition,
    #[serde(default, deserialize_with = "or_default")]
    excludes: Condition,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(super) enum Action {
    #[serde(rename = "SCMP_ACT_ALLOW")]
    Allow,
    #[serde(rename = "SCMP_ACT_ERRNO")]
    Errno,
    #[serde(rename = "SCMP_ACT_KILL", alias = "SCMP_ACT_KILL_THREAD")]
    KillThread,
    #[serde(rename = "SCMP_ACT_KILL_PROCESS")]
    KillProcess,
    #[serde(rename = "SCMP_ACT_TRAP")]
    Trap,
    #[serde(rename = "SCMP_ACT_TRACE")]
    Trace,
    #[serde(rename = "SCMP_ACT_LOG")]
    Log,
    #[serde(rename = "SCMP_ACT_NOTIFY")]
    Notify,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Condition {
    #[serde(default, deserialize_with = "or_default")]
    caps: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    arches: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    min_kernel: String,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Argument {
    pub(super) index: u32,
    pub(super) value: u64,
    #[serde(default)]
    pub(super) value_two: u64,
    pub(super) op: Operator,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(super) enum Operator {
    #[serde(rename = "SCMP_CMP_EQ")]
    Equal,
    #[serde(rename = "SCMP_CMP_NE")]
    NotEqual,
    #[serde(rename = "SCMP_CMP_LT")]
    Less,
    #[serde(rename = "SCMP_CMP_LE")]
    LessOrEqual,
    #[serde(rename = "SCMP_CMP_GT")]
    Greater,
    #[serde(rename = "SCMP_CMP_GE")]
    GreaterOrEqual,
    #[serde(rename = "SCMP_CMP_MASKED_EQ")]
    MaskedEqual,
}

/// Deserializes `null` as the default value, since generated profiles use it for empty fields.
fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

impl Profile {
    /// Returns the ABIs to filter: the native ABI and any compatible ABIs that the profile lists.
    pub(super) fn abis(&self, native: Abi) -> Result<Vec<Abi>, ProfileError> {
        if !self.architectures.is_empty() && !self.arch_map.is_empty() {
            return Err(ProfileError::BothArchitectures);
        }
        let mut named = self.architectures.iter().collect::<Vec<_>>();
        for map in &self.arch_map {
            if Abi::by_name(&map.architecture)? == Some(native) {
                named.extend(&map.sub_architectures);
            }
        }
        let mut abis = vec![native];
        for name in named {
            // Skip ABIs that this machine cannot run.
            let abi = Abi::by_name(name)?.filter(|abi| abi.runs_on(native));
            abis.extend(abi.filter(|abi| !abis.contains(abi)));
        }
        Ok(abis)
    }
}

impl Rule {
    pub(super) fn names(&self) -> Result<&[String], ProfileError> {
        match (self.name.is_empty(), self.names.is_empty()) {
            (false, false) => Err(ProfileError::BothNames(self.name.clone())),
            (false, true) => Ok(std::slice::from_ref(&self.name)),
            (true, _) => Ok(&self.names),
        }
    }

    /// Returns whether the rule applies to the host's architecture, kernel and capabilities.
    pub(super) fn applies(&self, host: &Host) -> Result<bool, ProfileError> {
        let has = |name: &String| {
            crate::security::capability::bit(name)
                .is_some_and(|bit| host.capabilities & (1 << bit) != 0)
        };
        let is_native =
            |arches: &[String]| arches.iter().any(|arch| arch == host.native.short_name());
        let (includes, excludes) = (&self.includes, &self.excludes);
        let included = includes.caps.iter().all(has)
            && (includes.arches.is_empty() || is_native(&includes.arches))
            && parse_kernel_version(&includes.min_kernel)?.is_none_or(|min| host.kernel >= min);
        let excluded = excludes.caps.iter().any(has)
            || is_native(&excludes.arches)
            || parse_kernel_version(&excludes.min_kernel)?.is_some_and(|min| host.kernel >= min);
        Ok(included && !excluded)
    }
}

/// Parses a kernel version such as `4.8`. An empty string yields `None`.
fn parse_kernel_version(text: &str) -> Result<Option<(u32, u32)>, ProfileError> {
    if text.is_empty() {
        return Ok(None);
    }
    let numbers = text.split_once('.').and_then(|(kernel, major)| {
        Some((kernel.parse::<u32>().ok()?, major.parse::<u32>().ok()?))
    });
    numbers.map(Some).ok_or_else(|| ProfileError::Kernel(text.to_owned()))
}
