//! Decides when a new database can take a dump.
//!
//! The official PostgreSQL, MySQL, MariaDB and MongoDB images initialize an empty directory with a
//! temporary server. It passes most health checks, and is then stopped in the middle of the load.
//! Only the final server listens on a TCP address other than loopback.

use std::net::IpAddr;
use std::time::Duration;

use shoal_files::procfs::{self, TcpState};
use tokio::time::{sleep, timeout};

use super::database::Database;
use crate::container::health;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time after which a server is assumed to listen only on a Unix socket or on loopback.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(180);
/// Time after which a container that does not look like a server is assumed not to be one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a health check is assumed to need the data or the network.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
/// Without a health check, the time between a server's first listening and its accepting queries.
const STARTUP_DELAY: Duration = Duration::from_secs(2);

/// Waits until the database appears to be ready. If it is not, the load command reports that.
pub(super) async fn wait(database: &Database) {
    let listens = async {
        while !is_listening(database.pid).await {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(if database.is_server { LISTEN_TIMEOUT } else { IDLE_TIMEOUT }, listens).await;
    let Some(check) = &database.health_check else { return sleep(STARTUP_DELAY).await };
    let is_healthy = async {
        while health::probe(&database.node, &database.id, check).await.is_err() {
            sleep(POLL_INTERVAL * 5).await;
        }
    };
    let _ = timeout(HEALTH_TIMEOUT, is_healthy).await;
}

async fn is_listening(pid: u32) -> bool {
    for file in ["tcp", "tcp6"] {
        let table = tokio::fs::read_to_string(format!("/proc/{pid}/net/{file}")).await;
        if table.unwrap_or_default().lines().filter_map(listener).any(|ip| !ip.is_loopback()) {
            return true;
        }
    }
    false
}

/// Returns the address in a line of /proc/net/tcp or tcp6, if the socket listens (proc_net(5)).
fn listener(line: &str) -> Option<IpAddr> {
    let socket = procfs::socket(line).filter(|socket| socket.state == TcpState::Listen)?;
    Some(socket.local_address.ip().to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listener_beyond_loopback_is_the_final_server() {
        let is_final = |address: &str, state| {
            listener(&format!("0: {address}:1538 00000000:0000 {state} 0:0 00:0 0 33 0 77"))
                .is_some_and(|ip| !ip.is_loopback())
        };
        assert!(is_final("00000000", "0A") && is_final(&"0".repeat(32), "0A"));
        assert!(!is_final("00000000", "01") && !is_final("0100007F", "0A"));
        assert!(!is_final("00000000000000000000000001000000", "0A"));
        assert!(!is_final("0000000000000000FFFF00000100007F", "0A"));
    }
}
