//! Builds the mount(2) arguments for a volume and turns mount failures into actionable errors.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use rustix::mount::{FsOpenFlags, fsconfig_set_flag, fsconfig_set_string, fsopen};
use shoal_proto::spec::volume::{Kind, Source};

/// Timeout for connecting to a file server. The kernel itself would retry for minutes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length in bytes of an fsconfig(2) value.
const MAX_FSCONFIG_VALUE_LEN: usize = 255;
/// Port of rpcbind, which NFS versions 2 and 3 contact first.
const RPCBIND: u16 = 111;
const NFS: u16 = 2049;
const SMB: u16 = 445;

/// Arguments for one mount(2) call.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MountArgs {
    file_system: String,
    device: String,
    flags: MsFlags,
    /// Filesystem-specific options. May contain passwords.
    options: Vec<String>,
    /// Address of the file server, if it uses TCP.
    server: Option<SocketAddr>,
}

impl MountArgs {
    /// Builds the arguments for a volume source. Resolves the server's hostname, which the kernel
    /// cannot do.
    pub(super) fn from_source(source: &Source) -> io::Result<Self> {
        let is_network_share = source.kind == Kind::Shared;
        let mut flags = MsFlags::empty();
        let mut options = Vec::new();
        let mut server = None;
        for option in &source.options {
            match (flag(option), option.split_once('=')) {
                (Some((flag, true)), _) => flags |= flag,
                (Some((flag, false)), _) => flags -= flag,
                (None, Some((name @ ("addr" | "ip"), host))) if is_network_share => {
                    let address = resolve_host(host)?;
                    options.push(format!("{name}={address}"));
                    server = Some(address);
                }
                (None, _) => options.push(option.clone()),
            }
        }
        if let Some(host) = source.server() {
            let name = if source.file_system.starts_with("nfs") { "addr" } else { "ip" };
            let address = resolve_host(host)?;
            options.push(format!("{name}={address}"));
            server = Some(address);
        }
        let device = match source.device.as_str() {
            "" => source.file_system.clone(),
            device => device.to_owned(),
        };
        let server = server.zip(port(source)).map(SocketAddr::from);
        Ok(Self { file_system: source.file_system.clone(), device, flags, options, server })
    }

    /// Mounts the filesystem at `at`, after checking with a timeout that its server is reachable.
    pub(super) fn mount(&self, at: &Path) -> io::Result<()> {
        let Self { file_system, device, flags, options, .. } = self;
        let failed = |kind, reason: String| {
            io::Error::new(kind, format!("mount {file_system} {device}: {reason}"))
        };
        // Check kernel support before contacting the server.
        let opened = fsopen(file_system.as_str(), FsOpenFlags::FSOPEN_CLOEXEC);
        if opened.err() == Some(rustix::io::Errno::NODEV) {
            let reason = format!(
                "this node's kernel has no {file_system}, neither built in nor as a module"
            );
            return Err(failed(ErrorKind::Unsupported, reason));
        }
        self.check_reachable().map_err(|error| failed(error.kind(), error.to_string()))?;
        let data = options.join(",");
        let data = Some(data.as_str()).filter(|data| !data.is_empty());
        mount(Some(device.as_str()), at, Some(file_system.as_str()), *flags, data)
            .map_err(|errno| failed(io::Error::from(errno).kind(), self.reason(errno)))
    }

    fn check_reachable(&self) -> io::Result<()> {
        let Some(server) = self.server else { return Ok(()) };
        let Err(error) = TcpStream::connect_timeout(&server, CONNECT_TIMEOUT) else {
            return Ok(());
        };
        let hint = match server.port() {
            RPCBIND => " (rpcbind for NFS 3; for an NFS 4 server, add \"nfsvers=4\")",
            _ => "",
        };
        Err(io::Error::new(error.kind(), format!("cannot connect to {server}{hint}: {error}")))
    }

    /// Explains a mount(2) error in terms of the volume's options.
    fn reason(&self, errno: Errno) -> String {
        let is_network_share = matches!(&*self.file_system, "nfs" | "nfs4" | "cifs" | "smb3");
        match errno {
            Errno::EINVAL => match self.refused_option() {
                Some(name) => {
                    format!(
                        "o: {name} is not a valid {} option, or has an invalid value",
                        self.file_system
                    )
                }
                None => errno.desc().to_owned(),
            },
            Errno::ENOENT if is_network_share => {
                "the server does not export this path to this node".to_owned()
            }
            Errno::EACCES | Errno::EPERM if is_network_share => {
                "the server denied access to this node, or rejected the user or password in \"o\""
                    .to_owned()
            }
            _ => errno.desc().to_owned(),
        }
    }

    /// Finds the rejected option by trying each with fsconfig(2), because mount(2) does not name
    /// it.
    fn refused_option(&self) -> Option<&str> {
        let system = fsopen(self.file_system.as_str(), FsOpenFlags::FSOPEN_CLOEXEC).ok()?;
        let is_refused = |option: &&String| match option.split_once('=') {
            // fsconfig(2) rejects any value of this length, so it cannot test the option.
            Some((_, value)) if value.len() > MAX_FSCONFIG_VALUE_LEN => false,
            Some((name, value)) => fsconfig_set_string(&system, name, value).is_err(),
            None => fsconfig_set_flag(&system, option.as_str()).is_err(),
        };
        self.options.iter().find(is_refused)?.split('=').next()
    }
}

/// Resolves a hostname, preferring IPv4 as Docker does.
fn resolve_host(host: &str) -> io::Result<IpAddr> {
    let found = (host, 0)
        .to_socket_addrs()
        .map_err(|error| io::Error::new(error.kind(), format!("cannot resolve {host}: {error}")))?;
    let found: Vec<IpAddr> = found.map(|address| address.ip()).collect();
    let first = found.iter().find(|address| address.is_ipv4()).or(found.first());
    first.copied().ok_or_else(|| io::Error::other(format!("{host} has no address")))
}

/// Returns the first TCP port that the client connects to, or `None` if it does not use TCP.
fn port(source: &Source) -> Option<u16> {
    let has_option_with_prefix =
        |text: &str| source.options.iter().any(|option| option.starts_with(text));
    let last_value = |name: &str| {
        let mut options = source.options.iter().rev();
        options.find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
    };
    if ["udp", "rdma", "proto=udp", "proto=rdma"].into_iter().any(has_option_with_prefix) {
        return None;
    }
    // The kernel defaults to NFS version 3.
    let version = last_value("nfsvers").or_else(|| last_value("vers"));
    let is_v4 =
        version.is_some_and(|version| version.starts_with('4')) || has_option_with_prefix("v4");
    let default_port = match source.file_system.as_str() {
        "cifs" | "smb3" => SMB,
        "nfs" if !is_v4 => RPCBIND,
        "nfs" | "nfs4" => NFS,
        _ => return None,
    };
    match last_value("port") {
        Some(port) => port.parse().ok(),
        None => Some(default_port),
    }
}

/// Returns the mount(2) flag for an option and whether it is set or cleared. Returns `None` for
/// filesystem-specific options.
fn flag(option: &str) -> Option<(MsFlags, bool)> {
    Some(match option {
        "ro" => (MsFlags::MS_RDONLY, true),
        "rw" => (MsFlags::MS_RDONLY, false),
        "nosuid" => (MsFlags::MS_NOSUID, true),
        "suid" => (MsFlags::MS_NOSUID, false),
        "nodev" => (MsFlags::MS_NODEV, true),
        "dev" => (MsFlags::MS_NODEV, false),
        "noexec" => (MsFlags::MS_NOEXEC, true),
        "exec" => (MsFlags::MS_NOEXEC, false),
        "sync" => (MsFlags::MS_SYNCHRONOUS, true),
        "async" => (MsFlags::MS_SYNCHRONOUS, false),
        "dirsync" => (MsFlags::MS_DIRSYNC, true),
        "noatime" => (MsFlags::MS_NOATIME, true),
        "atime" => (MsFlags::MS_NOATIME, false),
        "nodiratime" => (MsFlags::MS_NODIRATIME, true),
        "diratime" => (MsFlags::MS_NODIRATIME, false),
        "relatime" => (MsFlags::MS_RELATIME, true),
        "norelatime" => (MsFlags::MS_RELATIME, false),
        "strictatime" => (MsFlags::MS_STRICTATIME, true),
        "nostrictatime" => (MsFlags::MS_STRICTATIME, false),
        "lazytime" => (MsFlags::MS_LAZYTIME, true),
        "nolazytime" => (MsFlags::MS_LAZYTIME, false),
        // These options matter only to mount(8).
        "defaults" | "auto" | "noauto" | "_netdev" => (MsFlags::empty(), true),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::TcpListener;

    use super::*;

    fn call(kind: &str, device: &str, options: &str) -> MountArgs {
        let options = [("type", kind), ("device", device), ("o", options)];
        let options: BTreeMap<String, String> =
            options.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        MountArgs::from_source(&shoal_proto::spec::volume::source(&options).unwrap()).unwrap()
    }

    /// Does not mount anything, because the kernel may lack these filesystems.
    #[test]
    fn resolves_servers_and_separates_flags() {
        let nfs = call("nfs", ":/exports", "addr=127.0.0.1,ro,nolock,nfsvers=4,noatime");
        let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOATIME;
        assert_eq!((&*nfs.device, nfs.flags), (":/exports", flags));
        assert_eq!(nfs.options, ["addr=127.0.0.1", "nolock", "nfsvers=4"]);
        assert_eq!(call("nfs4", "127.0.0.2:/a", "rw").options, ["addr=127.0.0.2"]);
        let cifs = call("cifs", "//127.0.0.3/share", "username=a,password=b,,c,ro,rw");
        assert_eq!(cifs.flags, MsFlags::empty());
        assert_eq!(cifs.options, ["username=a", "password=b,,c", "ip=127.0.0.3"]);
        assert_eq!(call("cifs", "//nas/a", "addr=localhost").options, ["addr=127.0.0.1"]);
        let memory = call("tmpfs", "", "size=1m,nosuid");
        assert_eq!((&*memory.device, memory.options), ("tmpfs", vec!["size=1m".to_owned()]));
    }

    #[test]
    fn selects_initial_server_port() {
        for (kind, options, port) in [
            ("nfs", "", Some(111)),
            ("nfs", ",vers=3,port=2049", Some(2049)),
            ("nfs", ",nfsvers=4.2", Some(2049)),
            ("nfs4", "", Some(2049)),
            ("nfs", ",proto=udp", None),
            ("nfs4", ",port=20049,proto=rdma", None),
        ] {
            let found = call(kind, ":/a", &format!("addr=127.0.0.1{options}")).server;
            assert_eq!(found.map(|server| server.port()), port, "{kind} {options}");
        }
        assert_eq!(call("cifs", "//127.0.0.1/a", "").server.unwrap().port(), 445);
        assert_eq!(call("tmpfs", "", "").server, None);
    }

    #[test]
    fn error_names_unreachable_server() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let nfs = call("nfs4", ":/a", &format!("addr=127.0.0.1,port={port}"));
        nfs.check_reachable().unwrap();
        drop(listener);
        let error = nfs.check_reachable().unwrap_err().to_string();
        assert!(error.starts_with(&format!("cannot connect to 127.0.0.1:{port}: ")), "{error}");
    }
}
