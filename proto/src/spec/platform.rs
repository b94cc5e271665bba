//! Image platforms and their compatibility with nodes.
//!
//! Names follow Go's conventions, as in image indexes. Aliases such as `x86_64` and `aarch64` are
//! normalized on input.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::v1;

/// An operating system and processor, such as `linux/arm64`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Platform {
    /// Operating system, such as `linux`.
    pub os: String,
    /// CPU architecture, such as `amd64`, `arm64`, `arm` or `riscv64`.
    pub architecture: String,
    /// CPU variant, such as `v7` for arm or `v2` for amd64. `None` for the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
}

/// Error returned when a string is not a valid platform.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid platform {text:?}: expected OS/ARCHITECTURE[/VARIANT], such as linux/arm64")]
pub struct PlatformError {
    /// The invalid input.
    pub text: String,
}

impl Platform {
    /// Creates a platform with normalized names.
    #[must_use]
    pub fn new(os: &str, architecture: &str, variant: Option<&str>) -> Self {
        let architecture = architecture.to_ascii_lowercase();
        let variant = variant.map(str::to_ascii_lowercase).filter(|variant| !variant.is_empty());
        let (architecture, variant) = match (architecture.as_str(), variant.as_deref()) {
            ("x86_64" | "x86-64" | "amd64", None | Some("v1")) => ("amd64", None),
            ("x86_64" | "x86-64", _) => ("amd64", variant),
            ("i386" | "i486" | "i586" | "i686" | "x86", _) => ("386", None),
            ("aarch64" | "arm64", None | Some("8" | "v8")) => ("arm64", None),
            ("aarch64", _) => ("arm64", variant),
            ("armhf", _) | ("arm", None | Some("7")) => ("arm", Some("v7".to_owned())),
            ("armel", _) | ("arm", Some("6")) => ("arm", Some("v6".to_owned())),
            ("arm", Some("5")) => ("arm", Some("v5".to_owned())),
            (other, _) => (other, variant),
        };
        let architecture = architecture.to_owned();
        Self { os: os.to_ascii_lowercase(), architecture, variant }
    }

    /// Returns the platform of the current process.
    #[must_use]
    pub fn host() -> Self {
        Self::new(std::env::consts::OS, std::env::consts::ARCH, None)
    }

    /// Returns whether a CPU of this platform runs binaries for `offered` without emulation.
    #[must_use]
    pub fn runs(&self, offered: &Self) -> bool {
        let is_32_bit_mode = self.architecture == "amd64" && offered.architecture == "386";
        self.rank(offered).is_some() || (self.os == offered.os && is_32_bit_mode)
    }

    /// Ranks how well an image for `offered` matches this platform. Lower is better; `None` means
    /// incompatible.
    ///
    /// As in containerd, arm and amd64 also run older variants. Other architectures require an
    /// exact match.
    #[must_use]
    pub fn rank(&self, offered: &Self) -> Option<u8> {
        if self.os != offered.os || self.architecture != offered.architecture {
            return None;
        }
        if self.variant == offered.variant {
            return Some(0);
        }

        let level = |platform: &Self| match platform.variant.as_deref() {
            None => Some(1),
            Some(variant) => variant.strip_prefix('v')?.parse::<u8>().ok(),
        };
        match self.architecture.as_str() {
            "arm" | "amd64" => {
                let supported = level(self)?;
                let required = level(offered)?;
                supported.checked_sub(required)
            }
            _ => None,
        }
    }
}

impl From<&v1::Platform> for Platform {
    fn from(platform: &v1::Platform) -> Self {
        Self::new(&platform.os, &platform.architecture, Some(&platform.variant))
    }
}

impl From<Platform> for v1::Platform {
    fn from(platform: Platform) -> Self {
        let Platform { os, architecture, variant } = platform;
        Self { os, architecture, variant: variant.unwrap_or_default() }
    }
}

impl v1::Platform {
    /// Returns whether a node of this platform can run images for `required`. An empty OS or
    /// architecture in `required` matches anything.
    #[must_use]
    pub fn can_run(&self, required: &Self) -> bool {
        let node = Platform::from(self);
        let mut required = Platform::from(required);
        if required.os.is_empty() {
            required.os.clone_from(&node.os);
        }
        if required.architecture.is_empty() {
            required = Platform { os: required.os, ..node.clone() };
        }
        node.runs(&required)
    }
}

impl v1::TaskSpec {
    /// Returns the image platforms that nodes of the platforms `nodes` pull for this task.
    #[must_use]
    pub fn image_platforms(&self, nodes: &BTreeSet<Platform>) -> BTreeSet<Platform> {
        let requested = self.placement.iter().flat_map(|placement| &placement.platforms);
        let requested = requested.filter(|platform| !platform.architecture.is_empty());
        let requested: BTreeSet<Platform> = requested.map(Platform::from).collect();
        let baseline = |node: &Platform| Platform::new(&node.os, &node.architecture, None);
        if requested.is_empty() { nodes.iter().map(baseline).collect() } else { requested }
    }
}

/// Formats the platform as in `linux/arm/v6`.
impl fmt::Display for v1::Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [&self.os, &self.architecture, &self.variant].into_iter();
        let parts: Vec<&str> = parts.map(String::as_str).filter(|part| !part.is_empty()).collect();
        f.write_str(&parts.join("/"))
    }
}

impl FromStr for Platform {
    type Err = PlatformError;

    fn from_str(text: &str) -> Result<Self, PlatformError> {
        let parts: Vec<&str> = text.split('/').collect();
        let is_valid = |part: &&str| {
            part.starts_with(|c: char| c.is_ascii_alphanumeric())
                && part
                    .bytes()
                    .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-' | b'.'))
        };
        match parts.as_slice() {
            [os, architecture] if parts.iter().all(is_valid) => {
                Ok(Self::new(os, architecture, None))
            }
            [os, architecture, variant] if parts.iter().all(is_valid) => {
                Ok(Self::new(os, architecture, Some(variant)))
            }
            _ => Err(PlatformError { text: text.to_owned() }),
        }
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        match &self.variant {
            Some(variant) => write!(f, "/{variant}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn platform(text: &str) -> Platform {
        text.parse().unwrap()
    }

    #[test]
    fn normalizes_architecture_aliases() {
        assert_eq!(platform("linux/x86_64"), platform("linux/amd64"));
        assert_eq!(platform("linux/aarch64/v8"), platform("Linux/arm64"));
        assert_eq!(platform("linux/armhf").to_string(), "linux/arm/v7");
        for text in ["", "linux", "linux/", "linux/a/b/c", "linux/../x"] {
            assert!(text.parse::<Platform>().is_err(), "{text}");
        }
    }

    #[test]
    fn arm_accepts_older_variants_and_prefers_exact_match() {
        let v7 = platform("linux/arm/v7");
        assert_eq!(v7.rank(&platform("linux/arm/v7")), Some(0));
        assert_eq!(v7.rank(&platform("linux/arm/v6")), Some(1));
        assert_eq!(platform("linux/arm/v6").rank(&v7), None);
        assert_eq!(v7.rank(&platform("linux/arm64")), None);
    }

    #[test]
    fn node_runs_matching_and_wildcard_platforms() {
        let of = |os: &str, architecture: &str, variant: &str| {
            let [os, architecture, variant] = [os, architecture, variant].map(str::to_owned);
            v1::Platform { os, architecture, variant }
        };
        let node = of("linux", "arm", "v6");
        for (required, runs) in [
            (of("linux", "", ""), true),
            (of("", "arm", "v6"), true),
            (of("linux", "armel", ""), true),
            (of("linux", "arm", ""), false),
            (of("linux", "arm64", ""), false),
            (of("windows", "", ""), false),
        ] {
            assert_eq!(node.can_run(&required), runs, "{required}");
        }
        assert!(of("linux", "amd64", "v3").can_run(&of("linux", "x86_64", "v2")));
        assert_eq!(
            (node.to_string(), of("linux", "", "").to_string()),
            ("linux/arm/v6".into(), "linux".into())
        );
    }

    #[test]
    fn a_newer_instruction_set_is_not_assumed() {
        let amd64 = platform("linux/amd64");
        assert_eq!(amd64.rank(&platform("linux/amd64/v3")), None);
        assert_eq!(platform("linux/amd64/v3").rank(&amd64), Some(2));
        assert_eq!(amd64.rank(&platform("windows/amd64")), None);
        assert!(amd64.runs(&platform("linux/386")) && !amd64.runs(&platform("linux/amd64/v3")));
    }
}
