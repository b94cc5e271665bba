//! The address at which other nodes reach this node. The port stays the same across restarts, and a
//! detected IP address follows the host.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::config::{Config, with_default_port};

/// File in the data directory that records the port chosen at the first start.
const PORT_FILE: &str = "listen-port";
/// Ports to try if the default is in use. They are below the ephemeral range, where an outgoing
/// connection could take the port while the agent is stopped.
const FALLBACK_PORTS: RangeInclusive<u16> = 12377..=12476;
/// Interval between checks that the host still has the detected address.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Binds the node port. Without `--listen`, the first start chooses a port and later starts reuse
/// it.
pub(crate) async fn listen(config: &Config) -> anyhow::Result<TcpListener> {
    let failed =
        |address| format!("cannot listen on {address}; choose another address with --listen");
    if !config.listen_is_default {
        return TcpListener::bind(config.listen).await.with_context(|| failed(config.listen));
    }

    let file = config.data_dir.join(PORT_FILE);
    let saved = std::fs::read_to_string(&file).ok().and_then(|text| text.trim().parse().ok());
    if let Some(port) = saved {
        return TcpListener::bind(SocketAddr::new(config.listen.ip(), port)).await.with_context(|| {
            format!(
                "cannot listen on port {port}, where other nodes expect this node; free the port, \
                 or choose another with --listen"
            )
        });
    }

    let default = config.listen.port();
    for port in [default].into_iter().chain(FALLBACK_PORTS) {
        let address = SocketAddr::new(config.listen.ip(), port);
        let listener = match TcpListener::bind(address).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse => continue,
            bound => bound.with_context(|| failed(address))?,
        };
        // The next start tries the default port first anyway, so a full disk need not fail this one.
        let saved = shoal_files::atomic::write(&file, format!("{port}\n"));
        if port != default {
            saved.with_context(|| format!("cannot write {}", file.display()))?;
            tracing::warn!("port {default} is in use; this node uses port {port} from now on");
        }
        return Ok(listener);
    }
    bail!(failed(config.listen))
}

/// Returns the advertised address as `HOST:PORT`. A configured address never changes.
pub(crate) fn advertise(config: &Config, listen: SocketAddr) -> watch::Receiver<String> {
    match &config.advertise {
        Some(address) => watch::channel(with_default_port(address, listen.port())).1,
        None if listen.ip().is_unspecified() => {
            let ip = outbound_address().unwrap_or(Ipv4Addr::LOCALHOST.into());
            let address = SocketAddr::new(ip, listen.port());
            let (sender, receiver) = watch::channel(address.to_string());
            shoal_spawn::task(follow_host(address, sender));
            receiver
        }
        None => watch::channel(listen.to_string()).1,
    }
}

/// Publishes a new address when the host loses the current one or first gets a route. A changed
/// default route alone, as when a VPN connects, does not move the node.
async fn follow_host(mut current: SocketAddr, sender: watch::Sender<String>) {
    loop {
        tokio::time::sleep_until(shoal_spawn::timer::next_tick(CHECK_INTERVAL)).await;
        let Some(ip) = outbound_address().filter(|ip| *ip != current.ip()) else { continue };
        let is_lost = || source_address(current.ip(), current.ip()).is_none();
        if current.ip().is_loopback() || is_lost() {
            tracing::info!(old = %current.ip(), new = %ip, "the host's address has changed");
            current.set_ip(ip);
            sender.send_replace(current.to_string());
        }
    }
}

/// Returns the source address of outbound traffic. 192.0.2.1 is reserved for documentation (RFC
/// 5737), so it normally takes the default route.
fn outbound_address() -> Option<IpAddr> {
    source_address(Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(192, 0, 2, 1).into())
}

/// Looks up a route and returns its source address, or `None` if there is no route or `from` is not
/// local. Connecting a UDP socket sends nothing.
fn source_address(from: IpAddr, to: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((from, 0)).ok()?;
    socket.connect((to, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
