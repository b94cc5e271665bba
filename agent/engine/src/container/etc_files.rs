//! Generates a container's /etc/hostname, /etc/hosts and /etc/resolv.conf.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;

/// Path of the host's resolver configuration.
const HOST_RESOLV_CONF: &str = "/etc/resolv.conf";
/// Maximum size in bytes of a generated file. Larger files were modified by the container.
const MAX_FILE_SIZE: u64 = 1 << 20;

/// Inputs for the generated files.
pub(crate) struct EtcConfig<'a> {
    pub(crate) hostname: &'a str,
    pub(crate) domainname: &'a str,
    /// Additional hosts entries, as `NAME=ADDRESS`.
    pub(crate) extra_hosts: &'a [String],
    pub(crate) addresses: &'a [IpAddr],
    pub(crate) nameservers: &'a [Ipv4Addr],
    /// Custom DNS servers. Written only if `nameservers` is empty, because the embedded DNS server
    /// otherwise forwards to them.
    pub(crate) dns: &'a [String],
    /// Search domains. Empty inherits the host's, and a single "." means none.
    pub(crate) search: &'a [String],
    pub(crate) options: &'a [String],
    /// Whether the container uses the host network, and therefore the host's hosts and resolver
    /// settings.
    pub(crate) host_network: bool,
}

/// Parses a container's custom DNS servers for use as upstream resolvers.
pub(crate) fn servers(dns: &[String]) -> Vec<IpAddr> {
    dns.iter().filter_map(|text| text.parse().ok()).collect()
}

/// Writes the files and returns their host and container paths.
pub(crate) fn write(
    dir: &Path,
    config: &EtcConfig<'_>,
) -> io::Result<Vec<(PathBuf, &'static str)>> {
    fs::create_dir_all(dir)?;
    let host = crate::host::read_lossy(HOST_RESOLV_CONF);
    let files = [
        ("hostname", "/etc/hostname", format!("{}\n", config.hostname)),
        ("hosts", "/etc/hosts", hosts(config)),
        ("resolv.conf", "/etc/resolv.conf", resolv_conf(config, &host)),
    ];
    files
        .into_iter()
        .map(|(name, target, text)| {
            let path = dir.join(name);
            write_new(&path, &text)?;
            Ok((path, target))
        })
        .collect()
}

/// Hard-links another container's files, where they exist, so that sharing is transitive. Returns
/// the paths like [`write`].
pub(crate) fn share(source: &Path, dir: &Path) -> io::Result<Vec<(PathBuf, &'static str)>> {
    fs::create_dir_all(dir)?;
    let mut shared = Vec::new();

    for (name, target) in [
        ("hostname", "/etc/hostname"),
        ("hosts", "/etc/hosts"),
        ("resolv.conf", "/etc/resolv.conf"),
    ] {
        let path = dir.join(name);
        remove_if_exists(&path)?;
        match fs::hard_link(source.join(name), &path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            linked => {
                linked?;
                shared.push((path, target));
            }
        }
    }
    Ok(shared)
}

/// Replaces a file with a new inode. A container may still hold the old one and block writes to it.
fn write_new(path: &Path, text: &str) -> io::Result<()> {
    remove_if_exists(path)?;
    File::create_new(path)?.write_all(text.as_bytes())
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match shoal_files::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Updates the files from `before` to `now`, unless they were modified. Writes in place because
/// they are bind-mounted.
pub(crate) fn update(dir: &Path, before: &EtcConfig<'_>, now: &EtcConfig<'_>) -> io::Result<()> {
    if let Some((mut file, text)) = open(&dir.join("hosts"))?
        && text == hosts(before)
    {
        replace(&mut file, &hosts(now))?;
    }
    if let Some((mut file, text)) = open(&dir.join("resolv.conf"))?
        // Take the inherited settings from the file itself, because the host's may have changed
        // since.
        && text == resolv_conf(before, &text)
    {
        replace(&mut file, &resolv_conf(now, &text))?;
    }
    Ok(())
}

/// Opens and reads a file that the container can modify. Returns `None` if it is too large, is not
/// UTF-8, or has a lease that would block the open (fcntl(2), "Leases").
fn open(path: &Path) -> io::Result<Option<(File, String)>> {
    let mut options = OpenOptions::new();
    let flags = OFlag::O_NONBLOCK | OFlag::O_NOFOLLOW;
    let file = match options.read(true).write(true).custom_flags(flags.bits()).open(path) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
        other => other?,
    };
    if file.metadata()?.len() > MAX_FILE_SIZE {
        return Ok(None);
    }
    let mut text = String::new();
    match (&file).take(MAX_FILE_SIZE).read_to_string(&mut text) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
        other => other.map(|_| Some((file, text))),
    }
}

/// Reads a container's hostname, for containers that share its network. Returns `None` unless the
/// file holds a valid hostname (RFC 1123, section 2.1, plus `_`).
pub(crate) fn hostname(dir: &Path) -> Option<String> {
    let (_, text) = open(&dir.join("hostname")).ok()??;
    let name = text.trim_end();
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let is_name = (1..=64).contains(&name.len()) && name.chars().all(is_allowed);
    is_name.then(|| name.to_owned())
}

fn replace(file: &mut File, text: &str) -> io::Result<()> {
    file.set_len(0)?;
    file.rewind()?;
    file.write_all(text.as_bytes())
}

fn hosts(config: &EtcConfig<'_>) -> String {
    let mut text = match config.host_network {
        true => crate::host::read_lossy("/etc/hosts"),
        false => "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n".to_owned(),
    };

    for extra in config.extra_hosts {
        if let Some((name, address)) = extra.split_once('=') {
            // The node's address from the container's point of view.
            let gateway = config.nameservers.first().map(ToString::to_string);
            let address = match (address, gateway) {
                ("host-gateway", Some(gateway)) => gateway,
                ("host-gateway", None) if config.host_network => Ipv4Addr::LOCALHOST.to_string(),
                // Without a network, the node is unreachable.
                ("host-gateway", None) => continue,
                (address, _) => address.to_owned(),
            };
            text.push_str(&format!("{address}\t{name}\n"));
        }
    }

    let first_ipv4 = config.addresses.iter().find(|address| address.is_ipv4());
    let first_ipv6 = config.addresses.iter().find(|address| address.is_ipv6());
    for address in first_ipv4.into_iter().chain(first_ipv6) {
        let hostname = config.hostname;
        // As in Docker, list both the full name and its first label.
        match (config.domainname, hostname.split_once('.')) {
            ("", None) => text.push_str(&format!("{address}\t{hostname}\n")),
            ("", Some((first, _))) => text.push_str(&format!("{address}\t{hostname} {first}\n")),
            (domain, _) => text.push_str(&format!("{address}\t{hostname}.{domain} {hostname}\n")),
        }
    }
    text
}

/// Generates resolv.conf. On a network it points to the embedded DNS server on the gateway, and
/// otherwise to the custom servers. `host` is the content of the host's file.
fn resolv_conf(config: &EtcConfig<'_>, host: &str) -> String {
    let mut text = String::new();
    if config.host_network {
        host.lines()
            .filter(|line| !is_replaced(line, config))
            .for_each(|line| push(&mut text, line));
    }
    match config.nameservers.first() {
        Some(server) => push(&mut text, &format!("nameserver {server}")),
        None => config.dns.iter().for_each(|dns| push(&mut text, &format!("nameserver {dns}"))),
    }

    let inherited = match config.search.is_empty() && !config.host_network {
        true => search_domains(host),
        false => Vec::new(),
    };
    let domains = config.search.iter().map(String::as_str).chain(inherited);
    let domains: Vec<&str> = domains.filter(|domain| *domain != ".").collect();
    if !domains.is_empty() {
        push(&mut text, &format!("search {}", domains.join(" ")));
    }

    if !config.options.is_empty() {
        push(&mut text, &format!("options {}", config.options.join(" ")));
    } else if !config.host_network {
        push(&mut text, "options ndots:0");
    }
    text
}

fn push(text: &mut String, line: &str) {
    text.push_str(line);
    text.push('\n');
}

/// Returns whether the container's settings override a line of the host's resolv.conf.
fn is_replaced(line: &str, config: &EtcConfig<'_>) -> bool {
    match line.split_whitespace().next() {
        Some("nameserver") => !config.dns.is_empty(),
        Some("search" | "domain") => !config.search.is_empty(),
        Some("options") => !config.options.is_empty(),
        _ => false,
    }
}

/// Parses the search domains. The last `search` or legacy `domain` line wins (resolv.conf(5)).
fn search_domains(text: &str) -> Vec<&str> {
    let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let mut lines = lines.filter(|words| matches!(words.first(), Some(&("search" | "domain"))));
    lines.next_back().map(|words| words[1..].to_vec()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GATEWAY: [Ipv4Addr; 1] = [Ipv4Addr::new(10, 9, 0, 1)];
    const HOST_CONTENT: &str = "# made by hand\ndomain old.example\nnameserver 192.0.2.1\n\
        search corp.example lab.example\noptions edns0\n";

    fn names<'a>(
        nameservers: &'a [Ipv4Addr],
        dns: &'a [String],
        search: &'a [String],
    ) -> EtcConfig<'a> {
        EtcConfig {
            hostname: "web",
            domainname: "",
            extra_hosts: &[],
            addresses: &[],
            nameservers,
            dns,
            search,
            options: &[],
            host_network: false,
        }
    }

    fn texts(words: &[&str]) -> Vec<String> {
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    #[test]
    fn uses_embedded_dns_when_on_network() {
        for (nameservers, dns, search, expected) in [
            (
                &GATEWAY[..],
                &[][..],
                &[][..],
                "nameserver 10.9.0.1\nsearch corp.example lab.example\noptions ndots:0\n",
            ),
            (
                &GATEWAY,
                &["192.0.2.53"],
                &["example.com"],
                "nameserver 10.9.0.1\nsearch example.com\noptions ndots:0\n",
            ),
            (&GATEWAY, &[], &["."], "nameserver 10.9.0.1\noptions ndots:0\n"),
            (
                &[],
                &["192.0.2.53", "2001:db8::53"],
                &["."],
                "nameserver 192.0.2.53\nnameserver 2001:db8::53\noptions ndots:0\n",
            ),
        ] {
            let (dns, search) = (texts(dns), texts(search));
            let names = names(nameservers, &dns, &search);
            assert_eq!(resolv_conf(&names, HOST_CONTENT), expected);
        }
        let options = texts(&["ndots:2", "use-vc"]);
        let search = texts(&["."]);
        let names = EtcConfig { options: &options, ..names(&GATEWAY, &[], &search) };
        let expected = "nameserver 10.9.0.1\noptions ndots:2 use-vc\n";
        assert_eq!(resolv_conf(&names, HOST_CONTENT), expected);
    }

    #[test]
    fn shares_files_transitively() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second, third, none] = ["a", "b", "c", "d"].map(|name| dir.path().join(name));
        write(&first, &names(&GATEWAY, &[], &[])).unwrap();
        // Sharing is repeated on every start.
        for _ in 0..2 {
            share(&first, &second).unwrap();
            assert_eq!(share(&second, &third).unwrap().len(), 3);
        }
        assert_eq!(hostname(&third).as_deref(), Some("web"));
        fs::write(first.join("hosts"), "changed").unwrap();
        assert_eq!(fs::read_to_string(third.join("hosts")).unwrap(), "changed");
        assert!(share(&none, &third).unwrap().is_empty());
    }

    #[test]
    fn reads_only_valid_hostname() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &names(&GATEWAY, &[], &[])).unwrap();
        assert_eq!(hostname(dir.path()).as_deref(), Some("web"));
        for written in ["", "\n", "a b", "a\nb", &"a".repeat(65)] {
            fs::write(dir.path().join("hostname"), written).unwrap();
            assert_eq!(hostname(dir.path()), None, "{written:?}");
        }
        assert_eq!(hostname(&dir.path().join("none")), None);
    }

    #[test]
    fn custom_settings_override_host_resolv_conf() {
        let (dns, search) = (texts(&["192.0.2.53"]), texts(&["example.com"]));
        let host_network = |dns: &[String], search: &[String]| {
            let names = EtcConfig { host_network: true, ..names(&[], dns, search) };
            resolv_conf(&names, HOST_CONTENT)
        };
        assert_eq!(host_network(&[], &[]), HOST_CONTENT);
        assert_eq!(
            host_network(&dns, &[]),
            "# made by hand\ndomain old.example\nsearch corp.example lab.example\noptions edns0\n\
             nameserver 192.0.2.53\n"
        );
        assert_eq!(
            host_network(&[], &search),
            "# made by hand\nnameserver 192.0.2.1\noptions edns0\nsearch example.com\n"
        );
    }

    #[test]
    fn updates_only_unmodified_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("resolv.conf");
        let (other, none) = ([Ipv4Addr::new(10, 8, 0, 1)], []);
        let (before, now) = (names(&GATEWAY, &[], &none), names(&other, &[], &none));
        fs::write(dir.path().join("hosts"), "").unwrap();
        fs::write(&path, resolv_conf(&before, "search then.example\n")).unwrap();
        update(dir.path(), &before, &now).unwrap();
        let expected = "nameserver 10.8.0.1\nsearch then.example\noptions ndots:0\n";
        assert_eq!(fs::read_to_string(&path).unwrap(), expected);
        fs::write(&path, "nameserver 192.0.2.9\n").unwrap();
        update(dir.path(), &now, &before).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "nameserver 192.0.2.9\n");
    }

    /// A container could do either to block the agent or exhaust its memory.
    #[test]
    fn skips_leased_or_oversized_files() {
        let dir = tempfile::tempdir().unwrap();
        let (other, none) = ([Ipv4Addr::new(10, 8, 0, 1)], []);
        let (before, now) = (names(&GATEWAY, &[], &none), names(&other, &[], &none));
        let written = write(dir.path(), &before).unwrap();
        let [hosts, resolver] = [1, 2].map(|index| written[index].0.clone());
        File::options().write(true).open(&hosts).unwrap().set_len(1 << 40).unwrap();
        // Take a write lease (F_SETLEASE, F_WRLCK) and never release it.
        let hold = "$SIG{IO} = 'IGNORE'; open F, '<', $ARGV[0]; fcntl(F, 1024, 1) || die $!; \
                    $| = 1; print 'held'; sleep 100";
        let mut holder = std::process::Command::new("perl")
            .args(["-e", hold])
            .arg(&resolver)
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        holder.stdout.as_mut().unwrap().read_exact(&mut [0; 4]).unwrap();
        let begun = std::time::Instant::now();
        update(dir.path(), &before, &now).unwrap();
        write(dir.path(), &now).unwrap();
        let taken = begun.elapsed();
        holder.kill().and_then(|()| holder.wait()).unwrap();
        assert!(taken < std::time::Duration::from_secs(5), "it took {taken:?}");
        assert!(fs::read_to_string(&resolver).unwrap().contains("10.8.0.1"));
        assert!(fs::metadata(&hosts).unwrap().len() < 1000);
    }

    #[test]
    fn hosts_includes_short_hostname() {
        let address = [IpAddr::from([10, 9, 0, 2])];
        for (hostname, domainname, expected) in [
            ("web", "", "10.9.0.2\tweb"),
            ("web.a.example", "", "10.9.0.2\tweb.a.example web"),
            ("web", "a.example", "10.9.0.2\tweb.a.example web"),
        ] {
            let names =
                EtcConfig { hostname, domainname, addresses: &address, ..names(&[], &[], &[]) };
            assert_eq!(hosts(&names).lines().last(), Some(expected));
        }
    }

    #[test]
    fn resolves_host_gateway_when_reachable() {
        let extra_hosts = texts(&["node.example=host-gateway"]);
        let line = |nameservers: &[Ipv4Addr], host_network| {
            let names = EtcConfig {
                extra_hosts: &extra_hosts,
                host_network,
                ..names(nameservers, &[], &[])
            };
            hosts(&names).lines().find(|line| line.ends_with("node.example")).map(str::to_owned)
        };
        assert_eq!(line(&GATEWAY, false).as_deref(), Some("10.9.0.1\tnode.example"));
        assert_eq!(line(&[], true).as_deref(), Some("127.0.0.1\tnode.example"));
        assert_eq!(line(&[], false), None);
    }
}
