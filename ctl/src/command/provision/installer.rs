//! The files to install on a host.

use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};

use super::release::{ARCHITECTURES, Format, PackageName, Release};
use super::trust::{Trust, TrustOptions, Untrusted};
use crate::ui::output;

const INSTALL_SCRIPT: &str = include_str!("../../../../packaging/install.sh");
const HOOKS: &str = include_str!("../../../../packaging/hooks.sh");
const UNIT: &str = include_str!("../../../../packaging/shoal.service");
const CONFIG: &str = include_str!("../../../../packaging/agent.toml");

/// The location of the published releases, if this is one. `{version}` stands for the version.
const RELEASE_URL: Option<&str> = option_env!("SHOAL_RELEASE_URL");

/// Provides verified packages.
pub(crate) struct Installer {
    source: Source,
    trust: Trust,
}

/// The source of the files.
enum Source {
    /// One package.
    File(PathBuf, Format),
    /// A package for each kind of host.
    Release(Release),
    /// The published release, or else this program and the agent in its directory.
    Default,
}

/// A file to send to the host.
pub(crate) struct Package {
    pub(crate) extension: &'static str,
    pub(crate) content: Vec<u8>,
}

impl From<(Format, Vec<u8>)> for Package {
    fn from((format, content): (Format, Vec<u8>)) -> Self {
        Self { extension: format.extension(), content }
    }
}

impl Source {
    /// Interprets `--package`.
    fn find(location: Option<&str>) -> anyhow::Result<Self> {
        let Some(location) = location.filter(|text| !text.is_empty()) else {
            return Ok(Self::Default);
        };
        if location.starts_with("https://") || location.starts_with("http://") {
            ensure!(
                Format::of(location).is_none(),
                "{location} is a package; use the URL of its directory, which must contain SHA256SUMS"
            );
            return Ok(Self::Release(Release::Url(location.to_owned())));
        }
        let path = PathBuf::from(location.trim_start_matches("file://"));
        if path.metadata().with_context(|| format!("cannot read {location}"))?.is_dir() {
            return Ok(Self::Release(Release::Directory(path)));
        }
        let name = file_name(&path);
        ensure!(
            !name.starts_with("shoal-ctl-"),
            "{name} contains only ctl; use a package for nodes"
        );
        let format = Format::of(&name).with_context(|| {
            format!("{name} is not a Shoal package: expected a .deb, .rpm or .tar.gz file")
        })?;
        Ok(Self::File(path, format))
    }
}

impl Installer {
    /// Interprets `--package` and the flags that say which releases are trusted.
    pub(crate) fn find(location: Option<&str>, options: &TrustOptions) -> anyhow::Result<Self> {
        let source = Source::find(location)?;
        let trust = options.load()?;
        // Refuse the URL before any host is contacted.
        if let Source::Release(Release::Url(url)) = &source {
            trust.check_url(url)?;
        }
        Ok(Self { source, trust })
    }

    /// Chooses the package for a host, which describes itself as `ARCHITECTURE FORMAT`.
    pub(crate) fn choose(&self, version: &str, host: &str) -> anyhow::Result<Package> {
        let wanted = host.split_once(' ').and_then(|(machine, format)| {
            let machine = ARCHITECTURES.iter().find(|names| names.0 == machine)?.0;
            Some(PackageName { version, machine, format: Format::of(format)? })
        });
        let wanted = wanted.with_context(|| format!("unsupported host {host:?}"))?;
        match &self.source {
            Source::Release(release) => release.fetch(wanted, &self.trust).map(Package::from),
            Source::File(path, format) => {
                let name = file_name(path);
                let named = ARCHITECTURES
                    .iter()
                    .find(|(kernel, debian)| name.contains(kernel) || name.contains(debian));
                if let Some((other, _)) = named.filter(|names| names.0 != wanted.machine) {
                    bail!(
                        "the host is {}, but {name} is for {other}; use {wanted}",
                        wanted.machine
                    );
                }
                let content = fs::read(path).with_context(|| format!("cannot read {name}"))?;
                if matches!(self.trust, Trust::Key { .. }) {
                    let directory = Release::Directory(path.with_file_name(""));
                    directory.verify_file(&name, &content, &self.trust)?;
                }
                Ok((*format, content).into())
            }
            Source::Default => {
                if let Some(url) = RELEASE_URL {
                    match Release::Url(url.replace("{version}", version)).fetch(wanted, &self.trust)
                    {
                        Ok(package) => return Ok(package.into()),
                        Err(error) if error.is::<Untrusted>() => return Err(error),
                        Err(error) => output::warnings(&[format!("{error:#}")]),
                    }
                }
                pack_own_programs(wanted)
            }
        }
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Packs this program and the agent in its directory with the layout of the release archive.
fn pack_own_programs(wanted: PackageName<'_>) -> anyhow::Result<Package> {
    let ctl = std::env::current_exe().context("cannot locate ctl")?;
    let agent = ctl.with_file_name("agent");
    ensure!(
        cfg!(target_os = "linux") && wanted.machine == ARCH && agent.is_file(),
        "the host needs {wanted}, and there is no agent for it next to ctl; use --package with that file, or with the release's directory or URL"
    );
    let read =
        |path: &Path| fs::read(path).with_context(|| format!("cannot read {}", path.display()));
    let mut archive = tar::Builder::new(Vec::new());
    for (path, mode, content) in [
        ("files/usr/local/bin/agent", 0o755, read(&agent)?),
        ("files/usr/local/bin/ctl", 0o755, read(&ctl)?),
        ("files/etc/shoal/agent.toml", 0o600, CONFIG.into()),
        (
            "files/etc/systemd/system/shoal.service",
            0o644,
            UNIT.replace("@BIN@", "/usr/local/bin").into(),
        ),
        ("hooks.sh", 0o644, HOOKS.into()),
        ("install.sh", 0o755, INSTALL_SCRIPT.into()),
    ] {
        let mut header = tar::Header::new_gnu();
        header.set_mode(mode);
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, format!("shoal/{path}"), content.as_slice())?;
    }
    Ok(Package { extension: "tar", content: archive.into_inner()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_name_the_package_that_the_host_needs() {
        let refusal = |source: Source, host| {
            let installer = Installer { source, trust: Trust::Location { allow_http: false } };
            installer.choose("1.0.0", host).err().unwrap().to_string()
        };
        let file = Source::File("shoal_1.0.0_amd64.deb".into(), Format::Deb);
        assert!(refusal(file, "aarch64 deb").contains("use shoal_1.0.0_arm64.deb"));
        assert!(refusal(Source::Default, "aarch64 rpm").contains("shoal-1.0.0-1.aarch64.rpm"));
        // The host must not choose which local file is sent.
        assert!(refusal(Source::Default, "/../../backup tar.gz").contains("unsupported host"));
    }

    /// Signs a release in the current directory, as `scripts/release.sh` does.
    const SIGNED_RELEASE: &str = "
        for key in publisher attacker; do
            openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out $key
        done
        openssl pkey -in publisher -pubout -out key.pem
        sums() { sha256sum shoal* >SHA256SUMS; }
        sign() { openssl dgst -sha256 -sign $1 -out SHA256SUMS.sig SHA256SUMS; }
        deb=shoal_1.0.0_amd64.deb
        echo genuine >$deb; sums; sign publisher";

    #[test]
    fn known_key_admits_only_the_signed_package_of_the_version() {
        for (attack, error) in [
            ("", ""),
            ("echo forged >$deb", "checksum of"),
            ("echo forged >$deb; sums", "signature of SHA256SUMS does not match"),
            ("echo forged >$deb; sums; sign attacker", "signature of SHA256SUMS does not match"),
            (": >SHA256SUMS.sig", "signature of SHA256SUMS does not match"),
            ("rm SHA256SUMS.sig", "requires a signed release"),
            ("rm SHA256SUMS", "requires a signed release"),
            // The publisher's signature of another version is replayed.
            ("mv $deb shoal_0.9.0_amd64.deb; sums; sign publisher; cp shoal* $deb", "SHA256SUMS"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let script = format!("{SIGNED_RELEASE}\n{attack}");
            let mut shell = std::process::Command::new("sh");
            assert!(shell.args(["-ec", &script]).current_dir(&dir).status().unwrap().success());

            let pem = fs::read(dir.path().join("key.pem")).unwrap();
            for location in [dir.path().to_owned(), dir.path().join("shoal_1.0.0_amd64.deb")] {
                let source = Source::find(location.to_str()).unwrap();
                let trust = Trust::from_key(&pem, "the key".to_owned()).unwrap();
                let chosen = Installer { source, trust }.choose("1.0.0", "x86_64 deb");
                let message = chosen.err().map(|error| error.to_string()).unwrap_or_default();
                assert_eq!(message.is_empty(), error.is_empty(), "{attack}: {message}");
                assert!(message.contains(error), "{attack}: {message}");
            }
        }
    }

    #[test]
    fn plain_http_needs_a_key_or_the_flag() {
        let allows = |allow_http, url| Trust::Location { allow_http }.check_url(url).is_ok();
        assert!(!allows(false, "http://example.com"));
        assert!(allows(true, "http://example.com"));
        assert!(allows(false, "https://example.com"));
    }
}
