//! Agent configuration from flags and an optional TOML file. Flags take precedence.

mod api_port;
pub(crate) mod generic_resources;
pub(crate) mod hide_secret_args;
mod hosts_toml;
mod registries;

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Parser;
use serde::Deserialize;
use shoal_engine::host::memory_limits::MemoryLimits;
use shoal_manager::keys::UnlockKey;
use shoal_network::FirewallKind;
use shoal_proto::units::bytesize::ByteSize;
use shoal_proto::units::duration;
use shoal_proto::v1::{GenericResource, LogDriver, Ulimit};
use shoal_proto::volume::recovery_key::RecoveryKey;

/// Default configuration file, read if it exists.
const DEFAULT_FILE: &str = "/etc/shoal/agent.toml";
/// Data directory of the default instance.
const DEFAULT_DATA_DIR: &str = "/var/lib/shoal";
const DEFAULT_RUN_DIR: &str = "/run/shoal";
const DEFAULT_LISTEN: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED), 2377);
const CERTS_DIR: &str = "/etc/shoal/certs.d";
/// Lowest value of `--build-memory` and `--helper-memory`, in bytes.
const MIN_MEMORY_LIMIT: u64 = 6 << 20;

/// The Shoal node daemon. Without flags, it runs a single-node cluster.
///
/// The agent must run as root. Manage it with `ctl`, which connects to the socket in the run
/// directory. Containers keep running while the agent is stopped, and it resumes managing them when
/// it restarts.
#[derive(Debug, Parser)]
#[command(name = "agent", version, max_term_width = 100)]
pub(crate) struct Arguments {
    /// Directory for persistent state: cluster state, images, volumes and logs. The directory and
    /// its parents must be writable only by root [default: /var/lib/shoal]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// Directory for runtime state that must not survive a reboot, including shoal.sock. The
    /// directory and its parents must be writable only by root [default: /run/shoal]
    #[arg(long, value_name = "DIR")]
    run_dir: Option<PathBuf>,

    /// Name of this node in the cluster [default: the hostname]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,

    /// Listen address for other nodes [default: 0.0.0.0:2377, or a free port from 12377 if 2377 is
    /// in use at the first start]
    #[arg(long, value_name = "ADDR:PORT")]
    listen: Option<SocketAddr>,

    /// Address advertised to other nodes [default: the host's outbound source address]
    #[arg(long, value_name = "ADDR[:PORT]")]
    advertise: Option<String>,

    #[command(flatten)]
    api: api_port::ApiPortConfig,

    /// Join an existing cluster through these managers. A node that has already joined looks for
    /// its managers there too, and needs no token
    #[arg(long, value_name = "ADDR:PORT,…", value_delimiter = ',')]
    join: Vec<String>,

    /// Join token from "ctl cluster join-token". Omit it to be prompted, because other local users
    /// can see the arguments of "sudo"
    #[arg(long, value_name = "TOKEN", env = "SHOAL_JOIN_TOKEN", hide_env_values = true)]
    token: Option<String>,

    /// Create a cluster from a backup written by "ctl cluster backup" (first start only). Its services
    /// start at once; for a drill, use "ctl cluster restore"
    #[arg(long, value_name = "FILE", conflicts_with = "join")]
    restore: Option<PathBuf>,

    /// Key that unlocks a locked manager, or a backup taken with autolock enabled
    #[arg(long, value_name = "KEY", env = "SHOAL_UNLOCK_KEY", hide_env_values = true)]
    unlock_key: Option<String>,

    /// Key that opens the backup of --restore
    #[arg(long, value_name = "KEY", env = "SHOAL_RECOVERY_KEY", hide_env_values = true)]
    recovery_key: Option<String>,

    /// Keep the cluster state and continue as the only manager after the others are permanently
    /// lost. Use once, on one manager
    #[arg(long)]
    force_new_cluster: bool,

    /// While this manager is the leader, only complete removals, so that you can remove a stack or
    /// service that stalls or crashes the managers. Containers keep running. Use on all managers
    #[arg(long)]
    pause_control_loops: bool,

    /// Use this root CA certificate for a new cluster (first start only)
    #[arg(long, value_name = "FILE", requires = "ca_key", conflicts_with_all = ["join", "restore"])]
    ca_cert: Option<PathBuf>,

    /// Private key for --ca-cert
    #[arg(long, value_name = "FILE", requires = "ca_cert")]
    ca_key: Option<PathBuf>,

    /// Time without a leader before managers start an election. On high-latency networks, set the
    /// same higher value on all managers [default: 1s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    election_timeout: Option<Duration>,

    /// Group allowed to use the sockets in addition to root [default: shoal, if it exists]
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,

    /// Also serve the Docker API at this path, such as /var/run/docker.sock, unless another process
    /// listens there [default: only docker.sock in the run directory]
    #[arg(long, value_name = "PATH")]
    docker_socket: Option<PathBuf>,

    /// Run containers in user namespaces, as in dockerd: default, FIRST:COUNT, or a non-login user
    /// whose subordinate IDs to use. Containers opt out with --userns host
    #[arg(long, value_name = "IDS")]
    userns_remap: Option<String>,

    /// Refuse to mount host paths through symlinks that a container could have created [default:
    /// follow them with a warning]
    #[arg(long)]
    strict_mounts: bool,

    /// Set a ulimit for containers and build steps that do not set it, such as nofile=65536.
    /// Repeatable
    #[arg(long = "default-ulimit", value_name = "NAME=SOFT[:HARD]")]
    default_ulimits: Vec<String>,

    /// Log driver for containers that do not name one: json-file, local, journald, syslog, gelf,
    /// fluentd, loki or none [default: json-file]
    #[arg(long, value_name = "DRIVER")]
    log_driver: Option<String>,

    /// Set an option of the default log driver, such as syslog-address=tcp://HOST:514. Repeatable
    #[arg(long = "log-opt", value_name = "NAME=VALUE")]
    log_opts: Vec<String>,

    /// Firewall backend for networks and published ports: nftables or iptables [default: nftables,
    /// if available]
    #[arg(long, value_name = "PROGRAM")]
    firewall: Option<FirewallKind>,

    /// Let this host route for other machines. By default, if the agent has to enable IP
    /// forwarding, it blocks routing from the interfaces that exist at that time
    #[arg(long)]
    allow_forwarding: bool,

    /// Advertise a resource that services can reserve, as a count (gpu=2) or by name (gpu=UUID-1).
    /// Repeatable
    #[arg(long = "generic-resource", value_name = "NAME=VALUE")]
    generic_resources: Vec<String>,

    /// Set a label for placement constraints such as engine.labels.disk==ssd. Repeatable
    #[arg(long = "label", value_name = "NAME=VALUE")]
    labels: Vec<String>,

    /// Memory limit for each RUN step of a build, such as 2g. The steps of all Git sources share half
    /// of the host's memory, or this size if it is larger [default: unlimited]
    #[arg(long, value_name = "SIZE")]
    build_memory: Option<String>,

    /// Memory limit for each restic process, such as 4g. Git and the parser of uploaded projects get
    /// a fraction of it [default: a quarter of the host's memory, at least 768m]
    #[arg(long, value_name = "SIZE")]
    helper_memory: Option<String>,

    /// Serve Prometheus metrics and service discovery at this address, such as 0.0.0.0:9323, over
    /// HTTP without authentication [default: off]
    #[arg(long, value_name = "ADDR:PORT")]
    metrics_listen: Option<SocketAddr>,

    /// Expose the cluster registry at this address to clients such as docker and podman. Grant
    /// access with "ctl registry user add" [default: cluster nodes only]
    #[arg(long, value_name = "ADDR:PORT")]
    registry: Option<SocketAddr>,

    /// TLS certificate for the registry [default: issued by the cluster CA, see "ctl cluster ca"]
    #[arg(long, value_name = "FILE", requires = "registry_key")]
    registry_cert: Option<PathBuf>,

    /// Private key for --registry-cert
    #[arg(long, value_name = "FILE", requires = "registry_cert")]
    registry_key: Option<PathBuf>,

    /// Log level (error, warn, info, debug, trace) or a filter such as info,shoal_network=debug
    /// [default: info]
    #[arg(long, value_name = "LEVEL")]
    log: Option<String>,

    /// Stop all containers on this host, remove their networking and exit. Use before uninstalling
    /// Shoal. Data is kept
    #[arg(long)]
    pub(crate) end_containers: bool,

    /// Delete the record that the data directory was initialized, and exit. The next start then
    /// accepts an empty directory and creates a new node. No data is deleted
    #[arg(long, conflicts_with_all = ["end_containers", "restore"])]
    pub(crate) forget_data_dir: bool,

    /// Wait for the mounts of the data directory, check that its data is there, and exit
    #[arg(long, hide = true)]
    pub(crate) wait_for_data_dir: bool,

    /// Move the processes that outlive the agent out of its unit's cgroup (for ExecStopPost=)
    #[arg(long, hide = true)]
    pub(crate) detach_shims: bool,

    /// Test whether this host can run containers, print a fix for each problem and exit. Needs no
    /// cluster, and does not affect a running agent
    #[arg(long, conflicts_with = "end_containers")]
    pub(crate) check: bool,

    /// Print the manual page
    #[arg(long, hide = true)]
    pub(crate) manual: bool,

    /// TOML configuration file with flag names as keys. Flags override it [default:
    /// /etc/shoal/agent.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct ConfigFile {
    data_dir: Option<PathBuf>,
    run_dir: Option<PathBuf>,
    name: Option<String>,
    listen: Option<SocketAddr>,
    advertise: Option<String>,
    api_listen: Option<SocketAddr>,
    #[serde(default)]
    api_names: Vec<String>,
    api_cert: Option<PathBuf>,
    api_key: Option<PathBuf>,
    #[serde(default)]
    join: Vec<String>,
    token: Option<String>,
    election_timeout: Option<String>,
    #[serde(default)]
    pause_control_loops: bool,
    group: Option<String>,
    docker_socket: Option<PathBuf>,
    userns_remap: Option<String>,
    #[serde(default)]
    strict_mounts: bool,
    #[serde(default)]
    default_ulimits: Vec<String>,
    log_driver: Option<String>,
    #[serde(default)]
    log_opts: BTreeMap<String, String>,
    firewall: Option<String>,
    #[serde(default)]
    allow_forwarding: bool,
    #[serde(default)]
    generic_resources: Vec<String>,
    #[serde(default)]
    labels: Vec<String>,
    build_memory: Option<String>,
    helper_memory: Option<String>,
    metrics_listen: Option<SocketAddr>,
    registry: Option<SocketAddr>,
    registry_cert: Option<PathBuf>,
    registry_key: Option<PathBuf>,
    log: Option<String>,
    certs_dir: Option<PathBuf>,
    #[serde(default)]
    registries: BTreeMap<String, Registry>,
    /// Public key files by repository or repository prefix. Matching images must be signed by one
    /// of the keys.
    #[serde(default)]
    signatures: BTreeMap<String, Vec<PathBuf>>,
}

/// Connection settings for one registry.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Registry {
    /// PEM file of CA certificates to trust.
    pub(crate) ca: Option<PathBuf>,
    /// Whether to use plain HTTP.
    #[serde(default)]
    pub(crate) http: bool,
    /// Client certificate file for mutual TLS. Requires `key`.
    pub(crate) cert: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
    /// Mirrors to try before the registry, as `HOST[:PORT][/NAME]`.
    #[serde(default)]
    pub(crate) mirrors: Vec<String>,
}

/// The agent's resolved configuration, with defaults applied.
#[derive(Debug, Clone)]
pub(crate) struct Config {
    pub(crate) data_dir: PathBuf,
    /// Whether `data_dir` is the default or comes from the default configuration file.
    pub(crate) is_host_data_dir: bool,
    pub(crate) run_dir: PathBuf,
    pub(crate) name: Option<String>,
    pub(crate) listen: SocketAddr,
    /// Whether `listen` was not set explicitly, so that another port may be used.
    pub(crate) listen_is_default: bool,
    pub(crate) advertise: Option<String>,
    pub(crate) api: api_port::ApiPortConfig,
    /// Manager addresses from `--join`, as `HOST:PORT`.
    pub(crate) join: Vec<String>,
    pub(crate) token: Option<String>,
    /// Backup file to create the cluster from.
    pub(crate) restore: Option<PathBuf>,
    pub(crate) unlock_key: Option<UnlockKey>,
    pub(crate) recovery_key: Option<RecoveryKey>,
    pub(crate) force_new_cluster: bool,
    pub(crate) pause_control_loops: bool,
    /// Certificate and key files of an operator-supplied root CA.
    pub(crate) root_ca: Option<(PathBuf, PathBuf)>,
    pub(crate) election_timeout: Option<Duration>,
    pub(crate) group: Option<String>,
    /// Additional path of the Docker socket.
    pub(crate) docker_socket: Option<PathBuf>,
    pub(crate) userns_remap: Option<String>,
    pub(crate) strict_mounts: bool,
    pub(crate) default_ulimits: Vec<Ulimit>,
    pub(crate) log_driver: LogDriver,
    pub(crate) firewall: Option<FirewallKind>,
    pub(crate) allow_forwarding: bool,
    pub(crate) generic_resources: Vec<GenericResource>,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) memory_limits: MemoryLimits,
    /// Address at which the cluster registry is exposed to external clients.
    pub(crate) registry: Option<SocketAddr>,
    /// Address of the Prometheus endpoint.
    pub(crate) metrics_listen: Option<SocketAddr>,
    /// TLS certificate and key files of the cluster registry.
    pub(crate) registry_cert: Option<(PathBuf, PathBuf)>,
    pub(crate) log: String,
    pub(crate) certs_dir: PathBuf,
    pub(crate) registries: BTreeMap<String, Registry>,
    /// Public key files for image signature verification, by repository.
    pub(crate) signatures: BTreeMap<String, Vec<PathBuf>>,
}

impl Arguments {
    pub(crate) fn resolve(self) -> anyhow::Result<Config> {
        let file = match &self.config {
            Some(path) => read(path)?,
            None if Path::new(DEFAULT_FILE).exists() => read(Path::new(DEFAULT_FILE))?,
            None => ConfigFile::default(),
        };

        let api = self.api.resolve(&file)?;
        let listen = self.listen.or(file.listen);
        let addresses = if self.join.is_empty() { file.join } else { self.join };
        let token = self.token.or(file.token);
        let generic_resources = match self.generic_resources.is_empty() {
            true => file.generic_resources,
            false => self.generic_resources,
        };
        let labels = if self.labels.is_empty() { file.labels } else { self.labels };

        let is_from_default_file = self.data_dir.is_none()
            && self.config.as_deref().is_none_or(|path| path == Path::new(DEFAULT_FILE));
        let data_dir = self.data_dir.or(file.data_dir).unwrap_or_else(|| DEFAULT_DATA_DIR.into());
        let run_dir = self.run_dir.or(file.run_dir);

        Ok(Config {
            is_host_data_dir: is_from_default_file || data_dir == Path::new(DEFAULT_DATA_DIR),
            data_dir: absolute(data_dir)?,
            run_dir: absolute(run_dir.unwrap_or_else(|| DEFAULT_RUN_DIR.into()))?,
            name: self.name.or(file.name),
            listen: listen.unwrap_or(DEFAULT_LISTEN),
            listen_is_default: listen.is_none(),
            advertise: self.advertise.or(file.advertise),
            api,
            join: addresses.iter().map(|to| with_default_port(to, DEFAULT_LISTEN.port())).collect(),
            token,
            recovery_key: self
                .recovery_key
                .filter(|key| self.restore.is_some() && !key.is_empty())
                .map(|key| key.parse())
                .transpose()?,
            restore: self.restore,
            unlock_key: self.unlock_key.map(|key| key.parse()).transpose()?,
            force_new_cluster: self.force_new_cluster,
            pause_control_loops: self.pause_control_loops || file.pause_control_loops,
            root_ca: self.ca_cert.zip(self.ca_key),
            election_timeout: election_timeout(self.election_timeout, file.election_timeout)?,
            group: self.group.or(file.group),
            userns_remap: self.userns_remap.or(file.userns_remap),
            docker_socket: self
                .docker_socket
                .or(file.docker_socket)
                .map(std::path::absolute)
                .transpose()
                .context("invalid docker-socket")?,
            strict_mounts: self.strict_mounts || file.strict_mounts,
            default_ulimits: default_ulimits(&self.default_ulimits, &file.default_ulimits)?,
            log_driver: log_driver(
                self.log_driver.or(file.log_driver),
                &self.log_opts,
                file.log_opts,
            )?,
            firewall: firewall(self.firewall, file.firewall)?,
            allow_forwarding: self.allow_forwarding || file.allow_forwarding,
            generic_resources: generic_resources::parse(&generic_resources)?,
            labels: labels.iter().map(|label| parse_label(label)).collect::<anyhow::Result<_>>()?,
            memory_limits: MemoryLimits::new(
                memory_limit("helper-memory", self.helper_memory.or(file.helper_memory))?,
                memory_limit("build-memory", self.build_memory.or(file.build_memory))?,
            ),
            metrics_listen: self.metrics_listen.or(file.metrics_listen),
            registry: self.registry.or(file.registry),
            registry_cert: registry_cert(
                self.registry_cert.or(file.registry_cert),
                self.registry_key.or(file.registry_key),
            )?,
            log: self.log.or(file.log).unwrap_or_else(|| "info".to_owned()),
            certs_dir: file.certs_dir.unwrap_or_else(|| CERTS_DIR.into()),
            registries: file.registries,
            signatures: file.signatures,
        })
    }
}

fn registry_cert(
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
) -> anyhow::Result<Option<(PathBuf, PathBuf)>> {
    match (certificate, key) {
        (Some(certificate), Some(key)) => Ok(Some((certificate, key))),
        (None, None) => Ok(None),
        _ => bail!("registry-cert and registry-key must be set together"),
    }
}

fn default_ulimits(flags: &[String], file: &[String]) -> anyhow::Result<Vec<Ulimit>> {
    let parse = |text: &String| {
        let limit = shoal_proto::spec::ulimit::parse(text)?;
        // Reject an unknown name now, rather than when a container starts.
        shoal_runtime::spec::ulimit_type(&limit.name)?;
        Ok(limit)
    };
    let texts = if flags.is_empty() { file } else { flags };
    texts.iter().map(parse).collect::<anyhow::Result<_>>().context("invalid default-ulimits")
}

/// Builds the default log driver from `--log-driver`, the `--log-opt` flags and the `log-opts` table.
fn log_driver(
    name: Option<String>,
    flags: &[String],
    mut options: BTreeMap<String, String>,
) -> anyhow::Result<LogDriver> {
    for flag in flags {
        let (name, value) =
            flag.split_once('=').context("invalid --log-opt: expected NAME=VALUE")?;
        options.insert(name.to_owned(), value.to_owned());
    }
    let built_in = LogDriver { name: "json-file".to_owned(), ..LogDriver::default() };
    let configured = LogDriver { name: name.unwrap_or_default(), options };
    Ok(shoal_engine::effective_log_driver(&built_in, Some(&configured))?)
}

/// Parses the memory limit `setting` in bytes. 0 selects the default.
fn memory_limit(setting: &'static str, text: Option<String>) -> anyhow::Result<Option<u64>> {
    let Some(text) = text else { return Ok(None) };
    let ByteSize(bytes) = text.parse::<ByteSize>().context(setting)?;
    if bytes == 0 {
        return Ok(None);
    }
    if bytes < MIN_MEMORY_LIMIT {
        bail!("{setting} {text} is too low; the minimum is 6m");
    }
    Ok(Some(bytes))
}

fn parse_label(text: &str) -> anyhow::Result<(String, String)> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => {
            bail!("invalid label {text:?}: expected name=value with a non-empty name")
        }
    }
}

fn firewall(
    flag: Option<FirewallKind>,
    file: Option<String>,
) -> anyhow::Result<Option<FirewallKind>> {
    let from_file = file.map(|text| text.parse().map_err(anyhow::Error::msg)).transpose();
    Ok(flag.or(from_file.context("firewall")?))
}

fn election_timeout(
    flag: Option<Duration>,
    file: Option<String>,
) -> anyhow::Result<Option<Duration>> {
    let from_file = file.map(|text| duration::parse(&text)).transpose();
    let timeout = flag.or(from_file.context("election-timeout")?);
    match timeout.filter(|timeout| *timeout < Duration::from_millis(200)) {
        Some(timeout) => {
            bail!("election timeout {timeout:?} is too short; the minimum is 200ms")
        }
        None => Ok(timeout),
    }
}

/// Reads the join token from the first line of stdin, prompting on a terminal.
pub(crate) fn prompt_for_token() -> anyhow::Result<String> {
    if std::io::stdin().is_terminal() {
        write!(std::io::stderr(), "token (from \"ctl cluster join-token\"): ")?;
    }
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).context("cannot read the join token")?;
    match line.trim() {
        "" => bail!("join needs a token; get it with \"ctl cluster join-token\""),
        token => Ok(token.to_owned()),
    }
}

/// Completes `HOST[:PORT]` to `HOST:PORT`.
pub(crate) fn with_default_port(address: &str, port: u16) -> String {
    match address.parse::<std::net::IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) if address.contains(':') => address.to_owned(),
        Err(_) => format!("{address}:{port}"),
    }
}

fn read(path: &Path) -> anyhow::Result<ConfigFile> {
    let text = std::fs::read_to_string(path)
        .with_context(|| format!("cannot read the configuration file {}", path.display()))?;
    toml::from_str(&text).with_context(|| format!("invalid configuration file {}", path.display()))
}

fn absolute(path: PathBuf) -> anyhow::Result<PathBuf> {
    std::path::absolute(&path)
        .with_context(|| format!("invalid directory path: {}", path.display()))
}

impl Config {
    /// Returns the name that distinguishes this agent's host resources from other agents'. Empty
    /// for the default data directory.
    pub(crate) fn instance(&self) -> String {
        if self.data_dir == Path::new(DEFAULT_DATA_DIR) {
            return String::new();
        }
        // A trailing or doubled slash must not change the name.
        let path: PathBuf = self.data_dir.components().collect();
        format!("{:016x}", shoal_proto::stable_hash(path.as_os_str().as_encoded_bytes()))[..6]
            .to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generic_resource_flags_override_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("agent.toml");
        std::fs::write(&path, "generic-resources = [\"gpu=2\", \"ssd=disk-a\"]\n").unwrap();
        let kinds = |flags: &[&str]| {
            let mut words = vec!["agent", "--config", path.to_str().unwrap()];
            words.extend(flags);
            let config = Arguments::try_parse_from(words).unwrap().resolve().unwrap();
            let kinds = config.generic_resources.into_iter().map(|resource| resource.kind);
            kinds.collect::<Vec<_>>()
        };
        assert_eq!(kinds(&[]), ["gpu", "ssd"]);
        let flags = ["--generic-resource", "fpga=1", "--generic-resource", "gpu=4"];
        assert_eq!(kinds(&flags), ["fpga", "gpu"]);
    }

    #[test]
    fn rejects_invalid_default_ulimits() {
        assert_eq!(default_ulimits(&[], &["nofile=1:2".to_owned()]).unwrap()[0].hard, 2);
        for wrong in ["nofile", "nofile=2:1", "files=1"] {
            assert!(default_ulimits(&[], &[wrong.to_owned()]).is_err(), "{wrong}");
        }
    }

    #[test]
    fn label_flags_override_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("agent.toml");
        std::fs::write(&path, "labels = [\"disk=ssd\", \"rack=r1=a\"]\n").unwrap();
        let labels = |flags: &[&str]| {
            let mut words = vec!["agent", "--config", path.to_str().unwrap()];
            words.extend(flags);
            let config = Arguments::try_parse_from(words).unwrap().resolve();
            config.map(|config| Vec::from_iter(config.labels)).map_err(|error| error.to_string())
        };
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(labels(&[]), Ok(vec![pair("disk", "ssd"), pair("rack", "r1=a")]));
        let flags = ["--label", "zone=eu", "--label", "empty="];
        assert_eq!(labels(&flags), Ok(vec![pair("empty", ""), pair("zone", "eu")]));
        for wrong in ["zone", "=eu"] {
            assert!(labels(&["--label", wrong]).unwrap_err().contains(wrong));
        }
    }
}
