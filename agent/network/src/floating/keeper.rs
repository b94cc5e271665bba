//! The keeper process. It exits when it has neither an agent nor an address.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::os::unix::net::UnixListener as StdUnixListener;
use std::task::{Context, Poll};
use std::time::Duration;

use prost::Message as _;
use shoal_proto::v1::{IngressSettings, Inventory};
use shoal_proxy_process::protocol::{self, DRAIN, HAND_OVER, OK};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use super::ASSIGN;
use super::claim::Claim;
use super::interfaces::Interfaces;

const TICK_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between checks for whether an address is left, while no agent is connected.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

struct Keeper {
    host: Interfaces,
    claims: BTreeMap<IpAddr, Claim>,
    has_agent: bool,
}

pub(super) fn run(agents: StdUnixListener) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let host = Interfaces::open()?;
        let keeper = RefCell::new(Keeper { host, claims: BTreeMap::new(), has_agent: false });
        let agents = UnixListener::from_std(agents)?;
        tokio::select! {
            // The sockets are polled last, because the other branches open them.
            biased;
            result = serve(&agents, &keeper) => result,
            () = tick(&keeper) => Ok(()),
            () = poll_fn(|context| keeper.borrow_mut().receive(context)) => Ok(()),
        }
    })
}

async fn tick(keeper: &RefCell<Keeper>) {
    loop {
        sleep(TICK_INTERVAL).await;
        keeper.borrow_mut().advance();
    }
}

/// Serves one agent at a time. Returns once a new keeper has taken over, or once there is neither
/// an agent nor an address in use.
async fn serve(agents: &UnixListener, keeper: &RefCell<Keeper>) -> io::Result<()> {
    loop {
        if let Ok(accepted) = timeout(IDLE_CHECK_INTERVAL, agents.accept()).await {
            keeper.borrow_mut().has_agent = true;
            if handle_agent(&mut accepted?.0, keeper).await.is_ok() {
                return Ok(());
            }
            keeper.borrow_mut().has_agent = false;
        }
        if !keeper.borrow().claims.values().any(Claim::is_in_use) {
            return Ok(());
        }
    }
}

/// Handles requests until a new keeper has taken over. Returns an error if the agent disconnects.
async fn handle_agent(agent: &mut UnixStream, keeper: &RefCell<Keeper>) -> io::Result<()> {
    loop {
        let frame = protocol::receive(agent).await?;
        let response = match frame.kind {
            ASSIGN => keeper.borrow_mut().assign(&frame.payload)?,
            HAND_OVER => Vec::new(),
            DRAIN => {
                // The keeper must exit even if the agent misses the response.
                let _ = protocol::send(agent, OK, &[]).await;
                return Ok(());
            }
            _ => return Err(io::ErrorKind::InvalidData.into()),
        };
        protocol::send(agent, OK, &response).await?;
    }
}

impl Keeper {
    /// Replaces the claims with those of an [`ASSIGN`] request, and returns the encoded reports.
    fn assign(&mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        let request = IngressSettings::decode(request).map_err(io::Error::other)?;
        let mut old = std::mem::take(&mut self.claims);
        for assignment in request.address_assignments {
            let Ok(address) = assignment.address.parse::<IpAddr>() else { continue };
            let claim = old.remove(&address);
            let mut claim = claim.unwrap_or_else(|| Claim::new(address, &assignment, &self.host));
            claim.assign(assignment);
            self.claims.insert(address, claim);
        }
        old.values_mut().for_each(Claim::give_up);
        self.advance();
        let floating_addresses = self.claims.values().map(Claim::report).collect();
        Ok(Inventory { floating_addresses, ..Inventory::default() }.encode_to_vec())
    }

    fn advance(&mut self) {
        self.host.refresh();
        self.claims.values_mut().for_each(|claim| claim.advance(&self.host));
    }

    fn receive(&mut self, context: &mut Context<'_>) -> Poll<()> {
        for claim in self.claims.values_mut() {
            claim.receive(context, &self.host, self.has_agent);
        }
        Poll::Pending
    }
}
