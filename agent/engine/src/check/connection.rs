//! Connects from one temporary container to another, and to the node's DNS server.
//!
//! Networks are routed, so the first connection passes the host's forward hook like all container
//! traffic, and the second its input hook. Nothing leaves the host. The containers need no image:
//! they run the host's shell, and the agent opens the sockets in their network namespaces.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::BoxFuture;
use nix::sched::{CloneFlags, setns};
use shoal_network::{AttachRequest, Attachment, Container, Desired, Engine, Network};
use shoal_proto::TaskId;
use shoal_proto::v1::{Finding, HostCheck};
use shoal_runtime::{NamespaceFile, Runtime};

use crate::container::blocking;
use crate::helper::{self, HelperCommand};
use crate::host::random_bits;
use crate::node::NodeNetwork;
use crate::standalone::StandaloneContainers;

/// Allows for two retransmissions of the SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const DNS_TIMEOUT: Duration = Duration::from_secs(1);
const DNS_ATTEMPTS: usize = 4;
/// A DNS header without a question, which the server answers without an upstream server.
const EMPTY_QUERY: [u8; 12] = [0; 12];

/// A container to create.
struct Probe {
    id: String,
    address: Ipv4Addr,
    /// The directory for its root filesystem.
    dir: PathBuf,
}

/// Returns the finding for a host on which the test containers cannot run.
pub fn start_failure(error: &anyhow::Error) -> Finding {
    HostCheck::Container.error(
        format!("cannot run a container: {error}"),
        "fix the other errors first; keep data-dir on a local filesystem such as ext4 or XFS, see \
         \"Requirements\" in the install guide, and look for the kernel's reason with dmesg",
    )
}

/// Runs the test on the node-local network of a running node.
pub(super) async fn on_node(standalone: &StandaloneContainers) -> Vec<Finding> {
    let standalone = standalone.clone();
    // The task cleans up even if the client disconnects.
    let task = shoal_spawn::task(async move {
        let node = standalone.node();
        // With task IDs, leftovers are cleaned up like a task's after a crash.
        let ids =
            [random_bits()?, random_bits()?].map(|bits| TaskId::from_random(bits).to_string());
        let tested = async {
            let probes = [lease(&standalone, &ids[0]).await?, lease(&standalone, &ids[1]).await?];
            node.network.recheck_firewall().await;
            test(&node.runtime, &node.network, node.fabric.network(), &probes).await
        };
        let result = tested.await;
        for id in &ids {
            crate::task::release_run(node, id).await;
            standalone.release_address(id).await;
        }
        result
    });
    let result = task.await.unwrap_or_else(|error| Err(error.into()));
    result.unwrap_or_else(|error| vec![start_failure(&error)])
}

async fn lease(standalone: &StandaloneContainers, id: &str) -> anyhow::Result<Probe> {
    let address = standalone.lease_address(id, None, "").await?[0].address;
    standalone.require_network().await?;
    Ok(Probe { id: id.to_owned(), address, dir: standalone.node().files_dir(id) })
}

/// Runs the test with a runtime and an engine that have no other use, and with files in `dir`. The
/// caller must remove the containers, the network and the files.
pub fn without_node<'a>(
    runtime: &'a Runtime,
    engine: &'a Engine,
    dir: &'a Path,
) -> BoxFuture<'a, anyhow::Result<Vec<Finding>>> {
    Box::pin(async move {
        let network =
            NodeNetwork::open(engine.clone(), &dir.join("subnet")).await?.network().clone();
        let probes = [("client", 1), ("server", 2)].map(|(id, offset)| Probe {
            id: id.to_owned(),
            address: Ipv4Addr::from(u32::from(network.gateway) + offset),
            dir: dir.join(id),
        });
        let container = |probe: &Probe| Container {
            id: probe.id.clone(),
            names: Vec::new(),
            service: String::new(),
            stack: None,
            dns: Vec::new(),
            links: BTreeMap::new(),
            attachments: vec![Attachment {
                network: network.id.clone(),
                address: probe.address,
                aliases: Vec::new(),
            }],
        };
        let containers = probes.iter().map(container).collect();
        engine
            .apply(&Desired { networks: vec![network.clone()], containers, ..Desired::default() })
            .await?;
        engine.finish_recovery();
        test(runtime, engine, &network, &probes).await
    })
}

/// Connects from `client` to `server` and to the DNS server, and then runs the client's command.
/// Returns a finding for each connection that fails.
async fn test(
    runtime: &Runtime,
    engine: &Engine,
    network: &Network,
    [client, server]: &[Probe; 2],
) -> anyhow::Result<Vec<Finding>> {
    let client_netns = create(runtime, engine, network, client).await?;
    let server_netns = create(runtime, engine, network, server).await?;
    let (address, gateway) = (server.address, network.gateway);
    let listener = inside(&server_netns, move || TcpListener::bind((address, 0))).await?;
    let target = listener.local_addr()?;
    let (forwarded, resolved) = tokio::join!(
        inside(&client_netns, move || TcpStream::connect_timeout(&target, CONNECT_TIMEOUT)),
        inside(&client_netns, move || query_dns(gateway)),
    );

    let starter = runtime.clone();
    let id = client.id.clone();
    blocking(move || starter.start(&id)).await?;
    let exit = runtime.wait(&client.id).await?.context("its exit status is unknown")?;
    ensure!(exit.code == 0, "/bin/sh has exited with code {}", exit.code);

    let failure = |what: &str, hook: &str, error: io::Error| {
        HostCheck::Container.error(
            format!("a container cannot reach {what}: {error}"),
            format!(
                "apply the fixes of the firewall check, or find the {hook} rule that blocks the \
                 interfaces sh* with \"nft list ruleset\" and \"iptables-save\""
            ),
        )
    };
    let forwarded = forwarded.err().map(|error| failure("another container", "forward", error));
    let resolved = resolved.err().map(|error| failure("the node's DNS server", "input", error));
    Ok(forwarded.into_iter().chain(resolved).collect())
}

/// Creates and attaches a container, and returns its network namespace.
async fn create(
    runtime: &Runtime,
    engine: &Engine,
    network: &Network,
    probe: &Probe,
) -> anyhow::Result<NamespaceFile> {
    let command = HelperCommand {
        program: "/bin/sh".into(),
        args: vec!["-c".to_owned(), "exit 0".to_owned()],
        ..HelperCommand::default()
    };
    let (runtime, id, dir) = (runtime.clone(), probe.id.clone(), probe.dir.clone());
    let created = shoal_spawn::blocking(move || {
        anyhow::Ok(runtime.create(&id, helper::request(command, "check".to_owned(), &dir)?)?)
    });
    let namespace = created.await??.netns;
    let (network, address) = (network.clone(), probe.address);
    let request = AttachRequest { network, address, mtu: None, settings: Default::default() };
    engine.attach(&probe.id, &namespace.path(), &[request]).await?;
    Ok(namespace)
}

/// Runs `work` on a new thread in a network namespace.
async fn inside<T: Send + 'static>(
    namespace: &NamespaceFile,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let namespace = File::open(namespace.path())?;
    let (sender, result) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().spawn(move || {
        let entered = setns(namespace, CloneFlags::CLONE_NEWNET).map_err(io::Error::from);
        // The agent may be stopping.
        let _ = sender.send(entered.and_then(|()| work()));
    })?;
    result.await.map_err(io::Error::other)?
}

fn query_dns(server: Ipv4Addr) -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((server, 53))?;
    socket.set_read_timeout(Some(DNS_TIMEOUT))?;
    for _ in 0..DNS_ATTEMPTS {
        socket.send(&EMPTY_QUERY)?;
        match socket.recv(&mut [0; 512]) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) => {}
            received => return received.map(drop),
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}
