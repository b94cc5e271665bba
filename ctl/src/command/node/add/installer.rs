//! The files that `ctl node add` installs.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

const INSTALL_SCRIPT: &str = include_str!("../../../../../packaging/install.sh");
const HOOKS: &str = include_str!("../../../../../packaging/hooks.sh");
const UNIT: &str = include_str!("../../../../../packaging/shoal.service");
const CONFIG: &str = include_str!("../../../../../packaging/agent.toml");

/// Architectures, as `uname -m` and as Debian name them.
const ARCHITECTURES: [(&str, &str); 3] =
    [("x86_64", "amd64"), ("aarch64", "arm64"), ("riscv64", "riscv64")];

pub(super) enum Installer {
    /// A file from `make package`.
    Package { file: File, format: &'static str, architecture: &'static str },
    /// This program and the agent in its directory.
    Binaries { agent: PathBuf, ctl: PathBuf },
    /// Nothing to install. That is enough for a host that already has Shoal.
    Missing,
}

impl Installer {
    pub(super) fn find(package: Option<&Path>) -> anyhow::Result<Self> {
        let Some(path) = package else {
            let ctl = std::env::current_exe().context("cannot locate ctl")?;
            let agent = ctl.with_file_name("agent");
            let is_usable = cfg!(target_os = "linux") && agent.is_file();
            return Ok(if is_usable { Self::Binaries { agent, ctl } } else { Self::Missing });
        };
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let Some(format) = ["deb", "tar.gz"].into_iter().find(|format| name.ends_with(format))
        else {
            bail!("{name} is not a Shoal package: expected a .deb or .tar.gz file");
        };
        let named = ARCHITECTURES
            .iter()
            .find(|(kernel, debian)| name.contains(kernel) || name.contains(debian));
        let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Self::Package { file, format, architecture: named.map_or("", |names| names.0) })
    }

    /// Returns the file extension for what [`Self::write`] produces.
    pub(super) fn format(&self) -> &'static str {
        match self {
            Self::Package { format, .. } => format,
            Self::Binaries { .. } => "tar",
            Self::Missing => "",
        }
    }

    /// Returns the architecture as `uname -m` prints it, or nothing if it is unknown.
    pub(super) fn architecture(&self) -> &'static str {
        match self {
            Self::Package { architecture, .. } => architecture,
            Self::Binaries { .. } | Self::Missing => std::env::consts::ARCH,
        }
    }

    pub(super) fn write(&self, output: &mut impl Write) -> io::Result<()> {
        let (agent, ctl) = match self {
            Self::Package { file, .. } => return io::copy(&mut &*file, output).map(drop),
            Self::Binaries { agent, ctl } => (agent, ctl),
            Self::Missing => return Ok(()),
        };
        // The layout is that of the release archive.
        let mut archive = tar::Builder::new(output);
        let mut append = |path: &str, mode, size, content: &mut dyn Read| {
            let mut header = tar::Header::new_gnu();
            header.set_mode(mode);
            header.set_size(size);
            archive.append_data(&mut header, format!("shoal/{path}"), content)
        };
        for (name, path) in [("agent", agent), ("ctl", ctl)] {
            let mut file = File::open(path)?;
            append(
                &format!("files/usr/local/bin/{name}"),
                0o755,
                file.metadata()?.len(),
                &mut file,
            )?;
        }
        for (path, mode, text) in [
            ("files/etc/shoal/agent.toml", 0o600, CONFIG),
            (
                "files/etc/systemd/system/shoal.service",
                0o644,
                &UNIT.replace("@BIN@", "/usr/local/bin"),
            ),
            ("hooks.sh", 0o644, HOOKS),
            ("install.sh", 0o755, INSTALL_SCRIPT),
        ] {
            append(path, mode, text.len() as u64, &mut text.as_bytes())?;
        }
        archive.finish()
    }
}
