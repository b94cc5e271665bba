//! Finds the host files that a helper program needs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use elf::ElfStream;
use elf::abi::PT_INTERP;
use elf::endian::AnyEndian;
use shoal_lock::Mutex;

/// Tells the dynamic loader about libraries outside its default directories (ld.so(8)).
const LOADER_CACHE: &str = "/etc/ld.so.cache";
/// Maximum length of the loader's path in a program, in bytes. It is Linux's `PATH_MAX`.
const MAX_LOADER_PATH_LEN: usize = 4096;
/// Resolver settings, and the CA certificates of common distributions with their symlink targets.
const NETWORK_PATHS: [&str; 12] = [
    "/etc/hosts",
    "/etc/resolv.conf",
    "/etc/ssl/certs",
    "/etc/ssl/cert.pem",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/certs",
    "/etc/pki/ca-trust",
    "/etc/ca-certificates",
    "/usr/share/ca-certificates",
    "/usr/local/share/ca-certificates",
    // SUSE's OpenSSL looks only here.
    "/var/lib/ca-certificates",
    // The default file of Fedora's and RHEL's OpenSSL.
    "/etc/pki/tls/cert.pem",
];

/// Returns `program`, its shared libraries and, with `has_network`, the files for name resolution
/// and TLS.
pub(super) fn needed_by(program: &Path, has_network: bool) -> io::Result<BTreeSet<PathBuf>> {
    let mut paths = libraries_of(program)?;
    let mut optional = vec![PathBuf::from(LOADER_CACHE)];
    if has_network {
        // Before glibc 2.34, reading /etc/passwd needs a module that ldd(1) does not list.
        let libc = paths.iter().find(|path| path.ends_with("libc.so.6"));
        optional.extend(libc.map(|libc| libc.with_file_name("libnss_files.so.2")));
        optional.extend(NETWORK_PATHS.map(PathBuf::from));
    }

    paths.extend(optional.into_iter().filter(|path| path.exists()));
    paths.insert(program.to_owned());
    Ok(paths)
}

/// Lists the shared libraries of `program`. The result is cached until the program or the loader's
/// cache is replaced, because ldd(1) can take longer than the helper itself.
fn libraries_of(program: &Path) -> io::Result<BTreeSet<PathBuf>> {
    type Version = [Option<(u64, i64)>; 2];
    static KNOWN: Mutex<BTreeMap<PathBuf, (Version, BTreeSet<PathBuf>)>> =
        Mutex::new(BTreeMap::new());
    let version = [program, Path::new(LOADER_CACHE)]
        .map(|path| path.metadata().ok().map(|file| (file.ino(), file.ctime())));
    if let Some((_, paths)) = KNOWN.lock().get(program).filter(|(known, _)| *known == version) {
        return Ok(paths.clone());
    }

    // ldd(1) fails for a static binary, and then lists nothing.
    let listed = Command::new("ldd").arg(program).env_remove("LD_LIBRARY_PATH").output();
    let listed = listed.map_err(|error| io::Error::other(format!("cannot run ldd: {error}")))?;
    let mut paths = libraries(&String::from_utf8_lossy(&listed.stdout));
    paths.extend(loader_of(program).filter(|loader| loader.exists()));
    if listed.status.success() {
        KNOWN.lock().insert(program.to_owned(), (version, paths.clone()));
    }
    Ok(paths)
}

/// Returns the dynamic loader that `program` names (`PT_INTERP` in elf(5)). ldd(1) omits it for a
/// program without libraries, such as a position-independent Go program.
fn loader_of(program: &Path) -> Option<PathBuf> {
    let file = File::open(program).ok()?;
    let headers = ElfStream::<AnyEndian, _>::open_stream(&file).ok()?;
    let segment = headers.segments().iter().find(|segment| segment.p_type == PT_INTERP)?;

    let mut path = vec![0; usize::try_from(segment.p_filesz).ok()?.min(MAX_LOADER_PATH_LEN)];
    file.read_exact_at(&mut path, segment.p_offset).ok()?;
    Some(str::from_utf8(&path).ok()?.trim_end_matches('\0').into())
}

/// Returns the files in the output of ldd(1), including the dynamic loader.
fn libraries(output: &str) -> BTreeSet<PathBuf> {
    output.split_whitespace().filter(|word| word.starts_with('/')).map(PathBuf::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_loader_from_the_program() {
        let loader = loader_of(Path::new("/bin/sh")).unwrap();
        assert!(loader.is_absolute() && loader.is_file(), "{loader:?}");
        assert_eq!(loader_of(Path::new("/etc/passwd")), None);
    }

    #[test]
    fn lists_the_libraries_and_the_loader() {
        let output =
            "\tlinux-vdso.so.1 (0x1)\n\tlibc.so.6 => /lib/libc.so.6 (0x2)\n\t/lib64/ld.so (0x3)";
        assert_eq!(libraries(output), ["/lib/libc.so.6", "/lib64/ld.so"].map(PathBuf::from).into());
    }
}
