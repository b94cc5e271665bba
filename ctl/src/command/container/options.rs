//! Container options shared by `ctl run` and `ctl create`.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Args;
use shoal_compose::dotenv::{self, RawEntry};
use shoal_proto::ProtoDuration;
use shoal_proto::net::port::coalesce;
use shoal_proto::net::resolver;
use shoal_proto::spec::ulimit;
use shoal_proto::v1::{
    ContainerConfig, ContainerRestart, ContainerRestartPolicy, ContainerSpec, Mount, Platform,
    Ulimit,
};

use super::health::Health;
use super::host_config::HostConfigArgs;
use super::ignored_flags::IgnoredFlags;
use super::lifecycle::grace;
use super::limits::{Limits, Rates};
use super::links_volumes_from::ContainerRefs;
use super::mount;
use super::network::{self, NetworkArg};
use super::port::{self, PublishedPorts};
use crate::cli::platform::platform;
use crate::host::untrusted_path::UntrustedDirs;

/// Options for creating a container.
#[derive(Debug, Args)]
pub(super) struct Options {
    /// Assign a name to the container [default: generated]
    #[arg(long)]
    name: Option<String>,
    /// Set an environment variable (NAME=VALUE). NAME alone passes the local value, or unsets the
    /// variable if there is none
    #[arg(short, long, value_name = "VARIABLE")]
    env: Vec<String>,
    /// Read environment variables from a file
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Set a label on the container (NAME=VALUE)
    #[arg(short, long)]
    label: Vec<String>,
    /// Read labels from a line-delimited file
    #[arg(long, value_name = "FILE")]
    label_file: Vec<PathBuf>,
    /// Username or UID (format: USER[:GROUP])
    #[arg(short, long)]
    user: Option<String>,
    /// Add a supplementary group
    #[arg(long, value_name = "GROUP")]
    group_add: Vec<String>,
    /// Working directory
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
    /// Override the image's ENTRYPOINT; an empty value clears it
    #[arg(long)]
    entrypoint: Option<String>,
    /// Container hostname [default: the short container ID]
    #[arg(short = 'h', long)]
    hostname: Option<String>,
    /// Mount a volume or host directory ([SOURCE:]TARGET[:ro,…])
    #[arg(short, long, value_name = "VOLUME", value_parser = mount::volume)]
    volume: Vec<Mount>,
    /// Attach a filesystem mount (type=bind|volume|tmpfs,source=…,target=…,readonly,…)
    #[arg(long, value_name = "MOUNT", value_parser = mount::mount)]
    mount: Vec<Mount>,
    /// Mount a tmpfs: TARGET[:size=…,mode=…,uid=…,gid=…,exec]
    #[arg(long, value_name = "TMPFS", value_parser = mount::tmpfs)]
    tmpfs: Vec<Mount>,
    /// Mount the container's root filesystem as read-only
    #[arg(long)]
    read_only: bool,
    #[command(flatten)]
    pub(super) references: ContainerRefs,
    #[command(flatten)]
    limits: Limits,
    #[command(flatten)]
    rates: Rates,
    /// Set a ulimit (NAME=SOFT[:HARD])
    #[arg(long, value_name = "LIMIT", value_parser = ulimit::parse)]
    ulimit: Vec<Ulimit>,
    /// Set a namespaced kernel parameter (NAME=VALUE)
    #[arg(long, value_name = "PARAMETER")]
    sysctl: Vec<String>,
    /// Add a Linux capability, or ALL
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
    /// Drop a Linux capability, or ALL
    #[arg(long, value_name = "CAPABILITY")]
    cap_drop: Vec<String>,
    /// Connect to a network: bridge, host, none, container:NAME, a network name, or
    /// name=NAME,ip=ADDRESS,ip6=ADDRESS,mac-address=MAC,alias=ALIAS,gw-priority=NUMBER
    #[arg(long, visible_alias = "net", value_name = "NETWORK", value_parser = network::parse)]
    network: Vec<NetworkArg>,
    /// Add a network-scoped alias for the container
    #[arg(long, visible_alias = "net-alias", value_name = "ALIAS")]
    network_alias: Vec<String>,
    /// IPv4 address
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<String>,
    /// IPv6 address [default: a free address]
    #[arg(long, value_name = "ADDRESS")]
    ip6: Option<String>,
    /// Container MAC address
    #[arg(long, value_name = "MAC")]
    mac_address: Option<String>,
    /// Add a link-local address, which is not advertised to other containers
    #[arg(long, value_name = "ADDRESS")]
    link_local_ip: Vec<IpAddr>,
    /// Publish a port ([[ADDRESS:]PORT:]PORT[/udp]). A host range such as 8000-8010:80 uses the
    /// first free port
    #[arg(short, long, value_name = "PORT", value_parser = port::parse)]
    publish: Vec<PublishedPorts>,
    /// Expose a port or a range of ports (e.g. 80, 8000-8010, 53/udp)
    #[arg(long, value_name = "PORT", value_parser = port::exposed)]
    expose: Vec<PublishedPorts>,
    /// Publish all exposed ports to free host ports
    #[arg(short = 'P', long)]
    publish_all: bool,
    /// Set an upstream DNS server [default: the node's servers]
    #[arg(long, value_name = "ADDRESS")]
    dns: Vec<IpAddr>,
    /// Set a DNS search domain, or "." for none [default: the node's domains]
    #[arg(long, value_name = "DOMAIN", value_parser = resolver::word)]
    dns_search: Vec<String>,
    /// Set a resolv.conf(5) option [default: ndots:0]
    #[arg(long, visible_alias = "dns-opt", value_name = "OPTION", value_parser = resolver::word)]
    dns_option: Vec<String>,
    /// Add an /etc/hosts entry; the address "host-gateway" resolves to the node
    #[arg(long, value_name = "NAME:ADDRESS", value_parser = host)]
    add_host: Vec<String>,
    /// Signal to stop the container [default: the image's stop signal, or SIGTERM]
    #[arg(long, value_name = "SIGNAL")]
    stop_signal: Option<String>,
    /// Seconds to wait before killing the container, or -1 to wait indefinitely [default: 10]
    #[arg(long, value_name = "SECONDS", value_parser = grace, allow_hyphen_values = true)]
    stop_timeout: Option<ProtoDuration>,
    /// Restart policy (no, on-failure[:TIMES], always, unless-stopped)
    #[arg(long, value_name = "POLICY", value_parser = restart_policy, default_value = "no")]
    restart: ContainerRestartPolicy,
    #[command(flatten)]
    pub(super) ignored: IgnoredFlags,
    #[command(flatten)]
    access: HostConfigArgs,
    #[command(flatten)]
    health: Health,
    /// Run an init inside the container that forwards signals and reaps processes
    #[arg(long)]
    init: bool,
    /// Disable the OOM killer (cgroup v1 only)
    #[arg(long)]
    oom_kill_disable: bool,
    /// Keep standard input open
    #[arg(short, long)]
    pub(super) interactive: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    pub(super) tty: bool,
    /// Automatically remove the container when it exits
    #[arg(long)]
    pub(super) rm: bool,
    /// When to pull the image
    #[arg(long, default_value = "missing", value_parser = ["always", "missing", "never"])]
    pub(super) pull: String,
    /// Platform of the image (e.g. "linux/arm64") [default: the node's platform]
    #[arg(long, value_parser = platform)]
    pub(super) platform: Option<Platform>,
    /// Use the image, settings, volumes and networks of a service's first task. Omit IMAGE; all
    /// arguments form the command. A deployer needs --rm, and can add only the options of exec
    /// and --entrypoint
    #[arg(long, value_name = "SERVICE")]
    pub(super) like: Option<String>,
    /// Ignored; pull progress is never shown
    #[arg(short, long, hide = true)]
    quiet: bool,
    /// Write the container ID to a new file
    #[arg(long, value_name = "FILE")]
    pub(super) cidfile: Option<PathBuf>,
    /// Show help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,

    /// Image, optionally followed by a command and its arguments
    // A single list, because clap can stop option parsing only at the last positional argument.
    #[arg(
        required_unless_present = "like",
        trailing_var_arg = true,
        value_names = ["IMAGE", "COMMAND"]
    )]
    words: Vec<String>,
}

/// Parses a restart policy such as `always` or `on-failure:3`.
pub(super) fn restart_policy(text: &str) -> Result<ContainerRestartPolicy, String> {
    let (word, times) = match text.split_once(':') {
        Some((word, times)) => (word, Some(times)),
        None => (text, None),
    };
    let condition = match (word, times) {
        ("no" | "", None) => ContainerRestart::No,
        ("always", None) => ContainerRestart::Always,
        ("unless-stopped", None) => ContainerRestart::UnlessStopped,
        ("on-failure", _) => ContainerRestart::OnFailure,
        _ => {
            return Err(format!(
                "invalid restart policy {text:?}; valid values: no, on-failure[:TIMES], always \
                 and unless-stopped"
            ));
        }
    };

    let max_retries = match times {
        None => 0,
        Some(times) => times.parse().map_err(|_| format!("invalid retry count {times:?}"))?,
    };
    Ok(ContainerRestartPolicy { condition: condition.into(), max_retries })
}

/// Normalizes `NAME:ADDRESS` or `NAME=ADDRESS` to the API's `NAME=ADDRESS`.
pub(in crate::command) fn host(text: &str) -> Result<String, String> {
    let (name, address) = text
        .split_once([':', '='])
        .filter(|(name, _)| !name.is_empty() && !name.contains(char::is_whitespace))
        .ok_or_else(|| format!("{text:?} is invalid: expected NAME:ADDRESS"))?;
    let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address);
    match bare.parse::<IpAddr>() {
        Ok(address) => Ok(format!("{name}={address}")),
        Err(_) if address == "host-gateway" => Ok(format!("{name}={address}")),
        Err(_) => Err(format!("{address:?} is not a valid IP address")),
    }
}

/// Splits `NAME=VALUE` strings into pairs. A bare name gets an empty value.
pub(in crate::command) fn pairs<C: FromIterator<(String, String)>>(list: &[String]) -> C {
    let pair = |entry: &String| {
        let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
        (name.to_owned(), value.to_owned())
    };
    list.iter().map(pair).collect()
}

/// Returns the name of a `NAME[=VALUE]` entry.
fn entry_name(entry: &str) -> &str {
    entry.split('=').next().unwrap_or_default()
}

/// Reads the `NAME[=VALUE]` entries of env files or label files.
fn read_entries(files: &[PathBuf]) -> anyhow::Result<Vec<String>> {
    let mut entries = Vec::new();
    for file in files {
        let failed = || format!("cannot read {}", file.display());
        let text = UntrustedDirs::default().read_to_string(file).with_context(failed)?;
        for entry in dotenv::raw_entries(&text) {
            let RawEntry { name, value, .. } =
                entry.map_err(|error| anyhow::anyhow!("{}: {error}", file.display()))?;
            entries.push(value.map_or_else(|| name.to_owned(), |value| format!("{name}={value}")));
        }
    }
    Ok(entries)
}

/// Parses build arguments. A bare name takes its value from the local environment, or keeps the
/// Dockerfile's default if unset.
pub(in crate::command) fn build_args<C: FromIterator<(String, String)>>(
    flags: &[String],
) -> anyhow::Result<C> {
    let mut set = environment(flags, &[])?;
    set.retain(|entry| entry.contains('='));
    Ok(pairs(&set))
}

/// Collects variables from env files and flags. A bare name takes its value from the local
/// environment. If it is unset there, a flag unsets the image's variable, as in Docker, and a file
/// entry is ignored.
pub(in crate::command) fn environment(
    flags: &[String],
    files: &[PathBuf],
) -> anyhow::Result<Vec<String>> {
    let from_files = read_entries(files)?;
    if flags.iter().any(|entry| entry_name(entry).is_empty()) {
        bail!("a variable has no name; expected NAME=VALUE");
    }
    let with_value = |entry: &String| match entry.contains('=') {
        true => Some(entry.clone()),
        false => std::env::var(entry).ok().map(|value| format!("{entry}={value}")),
    };
    let mut set: Vec<String> = from_files.iter().filter_map(with_value).collect();
    set.extend(flags.iter().map(|entry| with_value(entry).unwrap_or_else(|| entry.clone())));
    Ok(set)
}

impl Options {
    /// Converts the options to the API's container configuration.
    pub(super) fn config(self) -> anyhow::Result<ContainerConfig> {
        let mut healthcheck = None;
        self.health.apply(&mut healthcheck);
        let mounts = [self.volume, self.mount, self.tmpfs].concat();

        let mut limits = self.limits.to_proto();
        limits.oom_kill_disable = self.oom_kill_disable;
        limits.pids = limits.pids.max(0);
        self.rates.add_to(&mut limits);

        let endpoint = network::EndpointFlags {
            aliases: self.network_alias,
            address: self.ip,
            address6: self.ip6,
            mac_address: self.mac_address,
            link_local: self.link_local_ip,
        };
        let (network_mode, networks) = network::resolve(self.network, endpoint)?;

        let mut words = self.words.into_iter();
        // With `--like`, the image comes from the service, so all words form the command.
        let image = match self.like {
            None => words.next().unwrap_or_default(),
            Some(_) => String::new(),
        };
        let args: Vec<String> = words.collect();

        let mut spec = ContainerSpec {
            image,
            command: self.entrypoint.iter().filter(|text| !text.is_empty()).cloned().collect(),
            set_command: self.entrypoint.is_some(),
            set_args: !args.is_empty(),
            args,
            env: environment(&self.env, &self.env_file)?,
            working_dir: self.workdir.unwrap_or_default(),
            user: self.user.unwrap_or_default(),
            hostname: self.hostname.unwrap_or_default(),
            labels: pairs(&[read_entries(&self.label_file)?, self.label].concat()),
            mounts,
            healthcheck,
            stop_signal: self.stop_signal.unwrap_or_default(),
            stop_grace_period: self.stop_timeout,
            read_only: self.read_only,
            cap_add: self.cap_add,
            cap_drop: self.cap_drop,
            init: self.init,
            tty: self.tty,
            open_stdin: self.interactive,
            // As in Docker, `-i` closes the container's stdin when the first attached client closes
            // it.
            stdin_once: self.interactive,
            group_add: self.group_add,
            sysctls: pairs(&self.sysctl),
            ulimits: self.ulimit,
            extra_hosts: self.add_host,
            limits: Some(limits),
            network_mode,
            dns: self.dns.iter().map(ToString::to_string).collect(),
            dns_search: self.dns_search,
            dns_options: self.dns_option,
            ..ContainerSpec::default()
        };
        self.access.apply(&mut spec)?;

        Ok(ContainerConfig {
            name: self.name.unwrap_or_default(),
            spec: Some(spec),
            auto_remove: self.rm,
            restart: Some(self.restart),
            networks,
            ports: self.publish.iter().flat_map(|published| coalesce(&published.0)).collect(),
            publish_all: self.publish_all,
            exposed: self.expose.into_iter().flat_map(|exposed| exposed.0).collect(),
            ..ContainerConfig::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn host_entry_requires_name_and_address() {
        for (text, line) in [
            ("db:10.0.0.1", "db=10.0.0.1"),
            ("db=10.0.0.1", "db=10.0.0.1"),
            ("db:::1", "db=::1"),
            ("db:[fd00::1]", "db=fd00::1"),
            ("node:host-gateway", "node=host-gateway"),
        ] {
            assert_eq!(host(text).unwrap(), line);
        }
        for invalid in ["db", "db:", ":10.0.0.1", "a:b", "a b:10.0.0.1", "db:10.0.0"] {
            assert!(host(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn env_file_rejects_whitespace_in_names() {
        let dir = tempfile::tempdir().unwrap();
        let read = |text: &str| {
            let file = dir.path().join("env");
            fs::write(&file, text).unwrap();
            environment(&["C=3".to_owned()], &[file])
        };
        let set = read("\u{feff}A=1\n# no\n\n  B=2 3\n").unwrap();
        assert_eq!(set, ["A=1", "B=2 3", "C=3"]);
        for text in ["export A=1", "A =1"] {
            assert!(read(text).unwrap_err().to_string().contains("without a space"), "{text}");
        }
        assert!(read("=1").is_err());
    }

    #[test]
    fn unset_bare_name_is_kept_for_env_but_not_build_args() {
        let name = ["SHOAL_IS_SET_NOWHERE".to_owned(), "A=1".to_owned()];
        assert_eq!(environment(&name, &[]).unwrap(), name);
        assert_eq!(build_args::<Vec<_>>(&name).unwrap(), [("A".to_owned(), "1".to_owned())]);
        assert!(environment(&[String::new()], &[]).is_err());
    }
}
