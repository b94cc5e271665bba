//! Finds the package for a host among the files of `make release`, and verifies it.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Command;
use std::{fmt, fs};

use anyhow::{Context, bail};
use sha2::{Digest, Sha256};

use super::trust::{Trust, Untrusted};

const CHECKSUMS: &str = "SHA256SUMS";
const SIGNATURE: &str = "SHA256SUMS.sig";

/// Architectures, as `uname -m` and as Debian name them.
pub(super) const ARCHITECTURES: [(&str, &str); 2] = [("x86_64", "amd64"), ("aarch64", "arm64")];

/// A package format.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Format {
    Deb,
    Rpm,
    Archive,
}

impl Format {
    /// Recognizes a file name or an extension.
    pub(super) fn of(name: &str) -> Option<Self> {
        [Self::Deb, Self::Rpm, Self::Archive]
            .into_iter()
            .find(|format| name.ends_with(format.extension()))
    }

    pub(super) fn extension(self) -> &'static str {
        match self {
            Self::Deb => "deb",
            Self::Rpm => "rpm",
            Self::Archive => "tar.gz",
        }
    }
}

/// The package that a host needs. It displays as the file name that `scripts/package.sh` uses.
#[derive(Clone, Copy)]
pub(super) struct PackageName<'a> {
    pub(super) version: &'a str,
    /// The architecture, as `uname -m` prints it.
    pub(super) machine: &'a str,
    pub(super) format: Format,
}

impl fmt::Display for PackageName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { version, machine, format } = *self;
        match format {
            Format::Deb => {
                let names = ARCHITECTURES.iter().find(|(uname, _)| *uname == machine);
                let architecture = names.map_or(machine, |(_, debian)| *debian);
                write!(f, "shoal_{version}_{architecture}.deb")
            }
            Format::Rpm => write!(f, "shoal-{version}-1.{machine}.rpm"),
            Format::Archive => write!(f, "shoal-{version}-{machine}.tar.gz"),
        }
    }
}

/// The location of a release's files.
pub(crate) enum Release {
    Directory(PathBuf),
    Url(String),
}

impl Release {
    /// Returns the wanted package, or the archive if the release lacks that format. The checksums
    /// name each file with its version, so those of another release cannot vouch for it.
    pub(super) fn fetch(
        &self,
        wanted: PackageName<'_>,
        trust: &Trust,
    ) -> anyhow::Result<(Format, Vec<u8>)> {
        let checksums = self.checksums(trust)?;

        for format in [wanted.format, Format::Archive] {
            let name = PackageName { format, ..wanted }.to_string();
            let expected = checksums.as_deref().and_then(|list| checksum_of(&name, list));
            let exists = match self {
                Self::Directory(dir) => dir.join(&name).exists(),
                Self::Url(_) => expected.is_some(),
            };
            if exists {
                let content = self.read(&name)?;
                verify(&name, &content, checksums.as_deref(), trust)?;
                return Ok((format, content));
            }
        }
        bail!("the host needs {wanted}, which is not in {self}")
    }

    /// Checks that `content` is the release's file `name`.
    pub(super) fn verify_file(
        &self,
        name: &str,
        content: &[u8],
        trust: &Trust,
    ) -> anyhow::Result<()> {
        Ok(verify(name, content, self.checksums(trust)?.as_deref(), trust)?)
    }

    /// Returns the checksums if `trust` accepts them, or `None` for a directory that has none.
    fn checksums(&self, trust: &Trust) -> anyhow::Result<Option<String>> {
        match self {
            // `make package` writes no checksums.
            Self::Directory(dir) if !dir.join(CHECKSUMS).exists() => return Ok(None),
            Self::Directory(_) => {}
            Self::Url(url) => trust.check_url(url)?,
        }

        let list = self.read(CHECKSUMS)?;
        trust.check_signature(&list, || self.read(SIGNATURE))?;
        Ok(Some(String::from_utf8_lossy(&list).into_owned()))
    }

    fn read(&self, name: &str) -> anyhow::Result<Vec<u8>> {
        match self {
            Self::Directory(dir) => fs::read(dir.join(name)).map_err(anyhow::Error::from),
            Self::Url(url) => download(&format!("{}/{name}", url.trim_end_matches('/'))),
        }
        .with_context(|| format!("cannot read {name} from {self}"))
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(dir) => write!(f, "{}", dir.display()),
            Self::Url(url) => f.write_str(url),
        }
    }
}

/// Compares the file `name` with its entry in `checksums`.
fn verify(
    name: &str,
    content: &[u8],
    checksums: Option<&str>,
    trust: &Trust,
) -> Result<(), Untrusted> {
    let Some(list) = checksums else { return trust.check_unlisted(name) };
    let actual = format!("{:x}", Sha256::digest(content));
    match checksum_of(name, list) == Some(actual.as_str()) {
        true => Ok(()),
        false => Err(Untrusted::Checksum(name.to_owned())),
    }
}

/// Looks up a file in the output of sha256sum(1).
fn checksum_of<'a>(name: &str, list: &'a str) -> Option<&'a str> {
    let mut entries = list.lines().filter_map(|line| line.split_once(' '));
    // One character before the file name marks text or binary mode.
    entries.find(|(_, file)| file.get(1..) == Some(name)).map(|(sum, _)| sum)
}

/// Downloads with curl or wget, which know the user's proxy and certificate settings.
fn download(url: &str) -> anyhow::Result<Vec<u8>> {
    let redirects = if url.starts_with("https:") { "=https" } else { "=http,https" };
    let curl = ["-fsSL", "--connect-timeout", "20", "--proto-redir", redirects];
    for (program, options) in [("curl", &curl[..]), ("wget", &["-q", "-S", "-O", "-"][..])] {
        let output = match Command::new(program).args(options).arg(url).output() {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            output => output.with_context(|| format!("cannot run {program}"))?,
        };
        let log = String::from_utf8_lossy(&output.stderr);
        if url.starts_with("https:") && log.lines().any(is_unencrypted_redirect) {
            bail!("the server redirects to an unencrypted URL");
        }
        if output.status.success() {
            return Ok(output.stdout);
        }

        // wget prints only the headers of the responses.
        let message = if program == "wget" { "" } else { log.trim() };
        match message {
            "" => bail!("{program} failed ({})", output.status),
            message => bail!("{message}"),
        }
    }
    bail!("install curl or wget, or download the release and use --package DIR")
}

/// Tests a header that `wget -S` prints. Unlike curl, wget cannot be told to stay on HTTPS.
fn is_unencrypted_redirect(header: &str) -> bool {
    let header = header.to_ascii_lowercase();
    let target = header.trim_start().strip_prefix("location:").unwrap_or_default().trim_start();
    target.starts_with("http:") || target.starts_with("ftp:")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_must_stay_on_https() {
        for (header, is_refused) in [
            ("  Location: http://example.com/a", true),
            ("  location:HTTP://example.com/a", true),
            ("  Location: https://example.com/a", false),
            ("  Location: /a", false),
            ("  HTTP/1.1 302 Found", false),
        ] {
            assert_eq!(is_unencrypted_redirect(header), is_refused, "{header}");
        }
    }

    #[test]
    fn package_matches_the_host_and_its_checksum() {
        let dir = tempfile::tempdir().unwrap();
        let names =
            ["shoal_1.0.0_arm64.deb", "shoal-1.0.0-1.x86_64.rpm", "shoal-1.0.0-aarch64.tar.gz"];
        for name in names {
            fs::write(dir.path().join(name), name).unwrap();
        }
        let fetch = |machine, format| {
            let release = Release::Directory(dir.path().to_owned());
            let trust = Trust::Location { allow_http: false };
            match release.fetch(PackageName { version: "1.0.0", machine, format }, &trust) {
                Ok((_, content)) => String::from_utf8(content).unwrap(),
                Err(error) => error.to_string(),
            }
        };
        assert_eq!(fetch("aarch64", Format::Deb), names[0]);
        assert_eq!(fetch("x86_64", Format::Rpm), names[1]);
        assert_eq!(fetch("aarch64", Format::Rpm), names[2]);
        assert!(fetch("x86_64", Format::Deb).contains("needs shoal_1.0.0_amd64.deb"));

        let sum = Sha256::digest(names[0]);
        let list = format!("{sum:x}  {}\n{sum:x}  {}\n", names[0], names[1]);
        fs::write(dir.path().join(CHECKSUMS), list).unwrap();
        assert_eq!(fetch("aarch64", Format::Deb), names[0]);
        assert!(fetch("x86_64", Format::Rpm).contains("does not match"));
        assert!(fetch("aarch64", Format::Archive).contains("does not match"));
    }
}
