//! Which hosts of other nodes this one can reach. The managers say which nodes they have not heard of; but an agent
//! that is stopped stops no traffic, and without a quorum nobody says anything. So each node asks the others' hosts
//! itself. New connections go to none that is gone, and those that are open there are over: who has one is to be told,
//! not to wait until TCP gives up, which takes a quarter of an hour (RFC 1122, section 4.2.3.5).

mod offload;
pub(crate) mod path_mtu;
mod ping;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::engine::Engine;
use crate::model::desired::Peer;
use ping::Echo;

/// Between two looks.
const LOOK: Duration = Duration::from_secs(1);
/// So often a host is asked in one look, with that pause.
const ECHO: Echo = Echo { size: 64, times: 3, pause: Duration::from_millis(150) };
/// For those that answer no echo, because somebody forbids it.
const CONNECT: Duration = Duration::from_millis(300);
/// One that was there is not given up for a hiccup of the network.
const LOOKS: u32 = 3;

/// What is known of a node's host.
#[derive(Debug, Default, Clone, Copy)]
struct Known {
    is_silent: bool,
    has_answered: bool,
    /// Since the managers have lost it: then it is only its agent that is away.
    has_answered_since: bool,
    missed: u32,
}

impl Known {
    fn hear(&mut self, is_silent: bool) {
        self.has_answered_since &= self.is_silent == is_silent;
        self.is_silent = is_silent;
    }

    fn look(&mut self, answers: bool) {
        self.has_answered |= answers;
        self.has_answered_since |= answers;
        self.missed = if answers { 0 } else { self.missed + 1 };
    }

    fn is_gone(&self) -> bool {
        if self.is_silent && !self.has_answered_since {
            return self.missed > 0;
        }
        // One that the managers hear of may have a firewall that lets nobody ask.
        self.has_answered && self.missed >= LOOKS
    }
}

/// Follows the other nodes. Never ends.
pub(crate) async fn run(engine: Engine, mut peers: watch::Receiver<BTreeMap<Ipv4Addr, Peer>>) {
    let mut known: BTreeMap<Ipv4Addr, Known> = BTreeMap::new();
    let mut gone = BTreeSet::new();
    loop {
        let now = peers.borrow_and_update().clone();
        known.retain(|node, _| now.contains_key(node));
        for (node, peer) in &now {
            known.entry(*node).or_default().hear(peer.is_silent);
        }
        let there = there(&now).await;
        known.iter_mut().for_each(|(node, host)| host.look(there.contains(node)));
        let missing = known.iter().filter(|(_, host)| host.is_gone()).map(|(node, _)| *node);
        let missing: BTreeSet<Ipv4Addr> = missing.collect();
        if missing != gone {
            let (lost, back) = (&missing - &gone, &gone - &missing);
            tracing::info!(?lost, ?back, "hosts of other nodes that do not answer, or do again");
            engine.lose(missing.clone()).await;
            gone = missing;
        }
        if known.is_empty() {
            // The engine has the other end, and is here.
            let _ = peers.changed().await;
        } else {
            let _ = timeout(LOOK, peers.changed()).await;
        }
    }
}

/// Those whose host answers an echo or, where that is forbidden, a connection to its agent's port, be it by a refusal.
async fn there(peers: &BTreeMap<Ipv4Addr, Peer>) -> BTreeSet<Ipv4Addr> {
    let unmarked = peers.keys().map(|node| (*node, 0)).collect();
    let mut there = ECHO.ask(&unmarked).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "nobody can be sent an echo request");
        BTreeSet::new()
    });
    let others = peers.iter().filter(|(node, _)| !there.contains(node));
    let connect = others.map(|(node, peer)| async {
        let connected = timeout(CONNECT, TcpStream::connect((*node, peer.port))).await;
        let answers = connected.is_ok_and(|connected| match connected {
            Ok(_) => true,
            Err(error) => error.kind() == ErrorKind::ConnectionRefused,
        });
        answers.then_some(*node)
    });
    let connected: Vec<Option<Ipv4Addr>> = join_all(connect).await;
    there.extend(connected.into_iter().flatten());
    there
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(host: &mut Known, looks: &[bool]) -> Vec<bool> {
        let look = |answers: &bool| {
            host.look(*answers);
            host.is_gone()
        };
        looks.iter().map(look).collect()
    }

    #[test]
    fn a_host_that_goes_with_its_agent_is_given_up_before_one_that_was_there_without() {
        let mut host = Known::default();
        host.hear(true);
        assert_eq!(after(&mut host, &[false]), [true], "it went with its agent");
        assert_eq!(after(&mut host, &[true, false, false, false]), [false, false, false, true]);
    }

    #[test]
    fn what_a_node_sees_itself_counts_while_nobody_tells() {
        let mut host = Known::default();
        assert_eq!(after(&mut host, &[false; 4]), [false; 4], "it may never answer");
        assert_eq!(after(&mut host, &[true, false, false]), [false; 3]);
        host.hear(true);
        assert!(host.is_gone(), "the managers miss it too");
        host.hear(false);
        assert_eq!(after(&mut host, &[false, true]), [true, false]);
    }
}
