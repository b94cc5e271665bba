//! Lets peers take turns, so that the cost of a probe round does not grow with the cluster.

use std::net::Ipv4Addr;

/// Number of peers per turn. Up to this many peers are all selected every time.
pub(super) const PEERS_PER_TURN: usize = 4;

/// A position in the ring of peer addresses.
#[derive(Default)]
pub(super) struct Rotation {
    last: Option<Ipv4Addr>,
}

impl Rotation {
    /// Returns the peers whose turn it is. `peers` must be in ascending order.
    pub(super) fn advance(
        &mut self,
        peers: impl Iterator<Item = Ipv4Addr> + Clone,
    ) -> Vec<Ipv4Addr> {
        let last = self.last;
        let following = peers.clone().filter(|peer| Some(*peer) > last);
        let wrapped = peers.filter(|peer| Some(*peer) <= last);

        let turn: Vec<Ipv4Addr> = following.chain(wrapped).take(PEERS_PER_TURN).collect();
        self.last = turn.last().copied().or(last);
        turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wraps_around_and_tolerates_changing_peers() {
        let node = |host: &u8| Ipv4Addr::new(192, 0, 2, *host);
        let mut rotation = Rotation { last: Some(node(&3)) };
        let cases: [(&[u8], &[u8]); 5] = [
            (&[1, 2, 4, 5, 6, 7, 8], &[4, 5, 6, 7]),
            (&[1, 2, 4, 5, 6, 7, 8], &[8, 1, 2, 4]),
            (&[], &[]),
            (&[1, 2, 6, 7, 8], &[6, 7, 8, 1]),
            (&[1, 2], &[2, 1]),
        ];
        for (peers, turn) in cases {
            let expected: Vec<Ipv4Addr> = turn.iter().map(node).collect();
            assert_eq!(rotation.advance(peers.iter().map(node)), expected, "{peers:?}");
        }
    }
}
