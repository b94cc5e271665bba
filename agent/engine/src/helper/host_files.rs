//! Finds the host files that a helper program needs.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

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
    // ldd(1) fails for a static binary, and then lists nothing.
    let listed = Command::new("ldd").arg(program).env_remove("LD_LIBRARY_PATH").output();
    let listed = listed.map_err(|error| io::Error::other(format!("cannot run ldd: {error}")))?;
    let mut paths = libraries(&String::from_utf8_lossy(&listed.stdout));
    let optional = NETWORK_PATHS.into_iter().filter(|_| has_network).chain([LOADER_CACHE]);
    paths.extend(optional.map(PathBuf::from).filter(|path| path.exists()));
    paths.insert(program.to_owned());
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
