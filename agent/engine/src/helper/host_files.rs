//! Finds the host files that a helper program needs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use parking_lot::Mutex;

/// Tells the dynamic loader about libraries outside its default directories (ld.so(8)).
const LOADER_CACHE: &str = "/etc/ld.so.cache";
/// Resolver settings, and the CA certificates of common distributions with their symlink targets.
const NETWORK_PATHS: [&str; 10] = [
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
];

/// Looks for a program in the absolute directories of the agent's `PATH`.
pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let mut programs = std::env::split_paths(&path).map(|dir| dir.join(name));
    programs.find(|program| program.is_absolute() && program.is_file())
}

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
    let paths = libraries(&String::from_utf8_lossy(&listed.stdout));
    if listed.status.success() {
        KNOWN.lock().insert(program.to_owned(), (version, paths.clone()));
    }
    Ok(paths)
}

/// Returns the files in the output of ldd(1), including the dynamic loader.
fn libraries(output: &str) -> BTreeSet<PathBuf> {
    output.split_whitespace().filter(|word| word.starts_with('/')).map(PathBuf::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_the_libraries_and_the_loader() {
        let output =
            "\tlinux-vdso.so.1 (0x1)\n\tlibc.so.6 => /lib/libc.so.6 (0x2)\n\t/lib64/ld.so (0x3)";
        assert_eq!(libraries(output), ["/lib/libc.so.6", "/lib64/ld.so"].map(PathBuf::from).into());
    }
}
