//! What `run` and `create` are told of the container.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Args;
use shoal_proto::ProtoDuration;
use shoal_proto::net::resolver;
use shoal_proto::v1::{
    ContainerConfig, ContainerRestart, ContainerRestartPolicy, ContainerSpec, Mount, Platform,
    Ulimit,
};

use super::health::Health;
use super::host_config::Access;
use super::ignored_flags::Moot;
use super::lifecycle::grace;
use super::limits::{Limits, Rates};
use super::links_volumes_from::Others;
use super::mount;
use super::network::{self, Chosen};
use super::port::{self, Published};
use crate::cli::platform::platform;
use crate::host::untrusted_path::Foreign;

/// The container.
#[derive(Debug, Args)]
pub(super) struct Options {
    /// Name of the container [default: one is made up]
    #[arg(long)]
    name: Option<String>,
    /// Set a variable: NAME=VALUE, or NAME for its value here; without one here the image's is taken away
    #[arg(short, long, value_name = "VARIABLE")]
    env: Vec<String>,
    /// Read variables from a file
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Label: NAME=VALUE
    #[arg(short, long)]
    label: Vec<String>,
    /// Read labels from a file, one a line
    #[arg(long, value_name = "FILE")]
    label_file: Vec<PathBuf>,
    /// User, and group, by name or number: USER[:GROUP]
    #[arg(short, long)]
    user: Option<String>,
    /// Further group
    #[arg(long, value_name = "GROUP")]
    group_add: Vec<String>,
    /// Working directory
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
    /// What to run instead of the image's entrypoint; empty: no entrypoint
    #[arg(long)]
    entrypoint: Option<String>,
    /// Host name [default: the beginning of the id]
    #[arg(short = 'h', long)]
    hostname: Option<String>,
    /// Mount a volume or a folder: [SOURCE:]TARGET[:ro,…]
    #[arg(short, long, value_name = "VOLUME", value_parser = mount::volume)]
    volume: Vec<Mount>,
    /// Mount: type=bind|volume|tmpfs,source=…,target=…,readonly,…
    #[arg(long, value_name = "MOUNT", value_parser = mount::mount)]
    mount: Vec<Mount>,
    /// Mount a tmpfs: TARGET[:size=…,mode=…,uid=…,gid=…,exec]
    #[arg(long, value_name = "TMPFS", value_parser = mount::tmpfs)]
    tmpfs: Vec<Mount>,
    /// No writes to the root file system
    #[arg(long)]
    read_only: bool,
    #[command(flatten)]
    pub(super) others: Others,
    #[command(flatten)]
    limits: Limits,
    #[command(flatten)]
    rates: Rates,
    /// Limit of setrlimit(2): NAME=SOFT[:HARD]
    #[arg(long, value_name = "LIMIT", value_parser = ulimit)]
    ulimit: Vec<Ulimit>,
    /// Kernel parameter of the container's namespaces: NAME=VALUE
    #[arg(long, value_name = "PARAMETER")]
    sysctl: Vec<String>,
    /// Capability to add; ALL for all
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
    /// Capability to take away; ALL for all
    #[arg(long, value_name = "CAPABILITY")]
    cap_drop: Vec<String>,
    /// Network: bridge, host, none, container:NAME, or networks of the cluster: NAME, or
    /// name=NAME,ip=ADDRESS,ip6=ADDRESS,mac-address=MAC,alias=ALIAS,gw-priority=NUMBER
    #[arg(long, visible_alias = "net", value_name = "NETWORK", value_parser = network::parse)]
    network: Vec<Chosen>,
    /// Further name on the network
    #[arg(long, visible_alias = "net-alias", value_name = "ALIAS")]
    network_alias: Vec<String>,
    /// Address on the network
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<String>,
    /// IPv6 address on the network, which goes with the other; instead of --ip, or to make sure of it
    #[arg(long, value_name = "ADDRESS")]
    ip6: Option<String>,
    /// Hardware address on the network
    #[arg(long, value_name = "MAC")]
    mac_address: Option<String>,
    /// Further address on the network, which nobody else is told of
    #[arg(long, value_name = "ADDRESS")]
    link_local_ip: Vec<IpAddr>,
    /// Publish a port: [[ADDRESS:]PORT:]PORT[/udp]; of a range for one port, 8000-8010:80, the first
    /// that is free
    #[arg(short, long, value_name = "PORT", value_parser = port::parse)]
    publish: Vec<Published>,
    /// Port that it listens on, besides those that the image exposes: 80, 8000-8010, 53/udp
    #[arg(long, value_name = "PORT", value_parser = port::exposed)]
    expose: Vec<Published>,
    /// Publish all ports that the image exposes, at ports that the node picks
    #[arg(short = 'P', long)]
    publish_all: bool,
    /// DNS server that the node asks for other names than its own [default: the node's]
    #[arg(long, value_name = "ADDRESS")]
    dns: Vec<IpAddr>,
    /// Domain to search names in; . for none [default: the node's]
    #[arg(long, value_name = "DOMAIN", value_parser = resolver::word)]
    dns_search: Vec<String>,
    /// Option of resolv.conf(5) [default: ndots:0]
    #[arg(long, visible_alias = "dns-opt", value_name = "OPTION", value_parser = resolver::word)]
    dns_option: Vec<String>,
    /// Name in /etc/hosts: NAME:ADDRESS; the address host-gateway is the node
    #[arg(long, value_name = "NAME:ADDRESS", value_parser = host)]
    add_host: Vec<String>,
    /// Signal that stops it [default: the image's, else SIGTERM]
    #[arg(long, value_name = "SIGNAL")]
    stop_signal: Option<String>,
    /// Seconds between the stop signal and SIGKILL; -1: no end [default: 10]
    #[arg(long, value_name = "SECONDS", value_parser = grace, allow_hyphen_values = true)]
    stop_timeout: Option<ProtoDuration>,
    /// When it ends: no, on-failure[:TIMES], always, unless-stopped
    #[arg(long, value_name = "POLICY", value_parser = restart, default_value = "no")]
    restart: ContainerRestartPolicy,
    #[command(flatten)]
    pub(super) moot: Moot,
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    health: Health,
    /// Run it under a small init, which reaps and forwards signals
    #[arg(long)]
    init: bool,
    /// Wait for memory instead of being killed (cgroup v1 alone)
    #[arg(long)]
    oom_kill_disable: bool,
    /// Keep standard input open
    #[arg(short, long)]
    pub(super) interactive: bool,
    /// A terminal
    #[arg(short, long)]
    pub(super) tty: bool,
    /// Remove it when it has ended
    #[arg(long)]
    pub(super) rm: bool,
    /// Pull the image: always, missing, never
    #[arg(long, default_value = "missing", value_parser = ["always", "missing", "never"])]
    pub(super) pull: String,
    /// What the image is to be for: linux/arm64 [default: this node]
    #[arg(long, value_parser = platform)]
    pub(super) platform: Option<Platform>,
    /// Take image, settings, volumes and networks of a service, as its first task has them; all words are the
    /// command then
    #[arg(long, value_name = "SERVICE")]
    pub(super) like: Option<String>,
    /// Show nothing of a pull, which is so anyway
    #[arg(short, long, hide = true)]
    quiet: bool,
    /// Write the container's id into a new file
    #[arg(long, value_name = "FILE")]
    pub(super) cidfile: Option<PathBuf>,
    /// Show help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,

    /// The image; all that follows it is a command with its arguments, instead of the image's
    // One list, as only the last one can be what options end at.
    #[arg(
        required_unless_present = "like",
        trailing_var_arg = true,
        value_names = ["IMAGE", "COMMAND"]
    )]
    words: Vec<String>,
}

fn restart(text: &str) -> Result<ContainerRestartPolicy, String> {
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
                "{text:?} is no restart policy; there are no, on-failure[:TIMES], always and \
                 unless-stopped"
            ));
        }
    };
    let max_retries = match times {
        None => 0,
        Some(times) => times.parse().map_err(|_| format!("{times:?} is no number of times"))?,
    };
    Ok(ContainerRestartPolicy { condition: condition.into(), max_retries })
}

/// For `update`, which takes the same.
pub(super) fn restart_policy(text: &str) -> Result<ContainerRestartPolicy, String> {
    restart(text)
}

pub(in crate::command) fn ulimit(text: &str) -> Result<Ulimit, String> {
    let wrong = || format!("{text:?} is not of the form NAME=SOFT[:HARD]");
    let (name, values) = text.split_once('=').ok_or_else(wrong)?;
    let (soft, hard) = values.split_once(':').unwrap_or((values, values));
    let number = |text: &str| match text {
        "unlimited" => Ok(-1),
        text => text.parse::<i64>().map_err(|_| wrong()),
    };
    let (soft, hard) = (number(soft)?, number(hard)?);
    // -1 is above all.
    if hard >= 0 && !(0..=hard).contains(&soft) {
        return Err(format!("{text:?}: the soft limit is above the hard one"));
    }
    Ok(Ulimit { name: name.to_owned(), soft, hard })
}

/// A line of /etc/hosts in either of Docker's forms, as the API has it: `NAME=ADDRESS`.
pub(in crate::command) fn host(text: &str) -> Result<String, String> {
    let (name, address) = text
        .split_once([':', '='])
        .filter(|(name, _)| !name.is_empty() && !name.contains(char::is_whitespace))
        .ok_or_else(|| format!("{text:?} is not NAME:ADDRESS"))?;
    let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address);
    match bare.parse::<IpAddr>() {
        Ok(address) => Ok(format!("{name}={address}")),
        Err(_) if address == "host-gateway" => Ok(format!("{name}={address}")),
        Err(_) => Err(format!("{address:?} is not an address")),
    }
}

/// `NAME=VALUE` pairs.
pub(in crate::command) fn pairs<C: FromIterator<(String, String)>>(list: &[String]) -> C {
    let pair = |entry: &String| {
        let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
        (name.to_owned(), value.to_owned())
    };
    list.iter().map(pair).collect()
}

fn name(entry: &str) -> &str {
    entry.split('=').next().unwrap_or_default()
}

/// What files have one a line, without comments. An editor may have left a byte order mark.
fn lines(files: &[PathBuf]) -> anyhow::Result<Vec<String>> {
    let mut entries = Vec::new();
    for file in files {
        let text = Foreign::default()
            .text(file)
            .with_context(|| format!("can't read {}", file.display()))?;
        let text = text.trim_start_matches('\u{feff}');
        let lines = text.lines().map(str::trim_start);
        entries.extend(
            lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned),
        );
    }
    if let Some(entry) = entries.iter().find(|entry| name(entry).contains(char::is_whitespace)) {
        bail!(
            "{:?} in a file has blanks in its name; \"export\" and the like don't belong there",
            name(entry)
        );
    }
    Ok(entries)
}

/// Arguments of a build. A name alone takes its value from here; without one here it is the Dockerfile's.
pub(in crate::command) fn build_args<C: FromIterator<(String, String)>>(
    given: &[String],
) -> anyhow::Result<C> {
    let mut set = environment(given, &[])?;
    set.retain(|entry| entry.contains('='));
    Ok(pairs(&set))
}

/// A name alone takes its value from here. Without one here it stays a name, which takes the image's variable away as
/// in Docker; one in a file says nothing then.
pub(in crate::command) fn environment(
    given: &[String],
    files: &[PathBuf],
) -> anyhow::Result<Vec<String>> {
    let of_files = lines(files)?;
    if let Some(entry) = of_files.iter().chain(given).find(|entry| name(entry).is_empty()) {
        bail!("variable {entry:?} has no name");
    }
    let with_value = |entry: &String| match entry.contains('=') {
        true => Some(entry.clone()),
        false => std::env::var(entry).ok().map(|value| format!("{entry}={value}")),
    };
    let mut set: Vec<String> = of_files.iter().filter_map(with_value).collect();
    set.extend(given.iter().map(|entry| with_value(entry).unwrap_or_else(|| entry.clone())));
    Ok(set)
}

impl Options {
    /// In the words of the API.
    pub(super) fn config(self) -> anyhow::Result<ContainerConfig> {
        let mut healthcheck = None;
        self.health.apply(&mut healthcheck);
        let mounts = [self.volume, self.mount, self.tmpfs].concat();
        let mut limits = self.limits.wire();
        limits.oom_kill_disable = self.oom_kill_disable;
        limits.pids = limits.pids.max(0);
        self.rates.add_to(&mut limits);
        let single = network::Single {
            aliases: self.network_alias,
            address: self.ip,
            address6: self.ip6,
            mac_address: self.mac_address,
            link_local: self.link_local_ip,
        };
        let (network_mode, networks) = network::choose(self.network, single)?;
        let mut words = self.words.into_iter();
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
            labels: pairs(&[lines(&self.label_file)?, self.label].concat()),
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
            // As Docker has it: who makes it with -i means to attach, and to end its input.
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
            ports: self.publish.into_iter().flat_map(|published| published.0).collect(),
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
    fn a_line_of_hosts_has_a_name_and_an_address() {
        for (text, line) in [
            ("db:10.0.0.1", "db=10.0.0.1"),
            ("db=10.0.0.1", "db=10.0.0.1"),
            ("db:::1", "db=::1"),
            ("db:[fd00::1]", "db=fd00::1"),
            ("node:host-gateway", "node=host-gateway"),
        ] {
            assert_eq!(host(text).unwrap(), line);
        }
        for wrong in ["db", "db:", ":10.0.0.1", "a:b", "a b:10.0.0.1", "db:10.0.0"] {
            assert!(host(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_file_of_variables_has_names_without_blanks() {
        let folder = tempfile::tempdir().unwrap();
        let read = |text: &str| {
            let file = folder.path().join("env");
            fs::write(&file, text).unwrap();
            environment(&["C=3".to_owned()], &[file])
        };
        let set = read("\u{feff}A=1\n# no\n\n  B=2 3\n").unwrap();
        assert_eq!(set, ["A=1", "B=2 3", "C=3"]);
        for text in ["export A=1", "A =1"] {
            assert!(read(text).unwrap_err().to_string().contains("blanks in its name"), "{text}");
        }
        assert!(read("=1").is_err());
    }

    #[test]
    fn a_name_without_a_value_takes_a_variable_away_and_is_no_argument_of_a_build() {
        let name = ["SHOAL_IS_SET_NOWHERE".to_owned(), "A=1".to_owned()];
        assert_eq!(environment(&name, &[]).unwrap(), name);
        assert_eq!(build_args::<Vec<_>>(&name).unwrap(), [("A".to_owned(), "1".to_owned())]);
        assert!(environment(&[String::new()], &[]).is_err());
    }
}
