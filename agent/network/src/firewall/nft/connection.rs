//! Commits nftables transactions, and tells them apart from those of other processes.

use std::io;
use std::sync::Arc;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP, NetlinkBuffer};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_sys::Socket;
use rustix::net::sockopt;
use shoal_lock::Mutex;

use super::layout::Layout;
use super::message::{self, Attributes, Kind};
use crate::kernel::netlink::{
    NetfilterConnection, count_acks, dump_table, frames, netfilter_request, receive,
};
use crate::model::firewall::Family;

/// Size in bytes above which a transaction may not fit into a socket's default send buffer.
const LARGE_BATCH: usize = 64 << 10;

/// A shared connection to nftables.
#[derive(Debug, Clone, Default)]
pub(crate) struct Connection(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    socket: NetfilterConnection,
    commits: u32,
}

impl Connection {
    /// Returns the number of transactions on this host that did not use this connection. While it
    /// stays the same, no other process has changed any rule. Returns `None` without nftables.
    pub(crate) fn foreign_generation(&self) -> Option<u32> {
        let mut state = self.0.lock();
        let all = state.socket.with_socket(generation).ok()?;
        Some(all.wrapping_sub(state.commits))
    }

    /// Returns the layout of an active table, or `None` if there is none or it cannot be read.
    pub(super) fn layout(&self, family: Family, table: &str) -> Option<Layout> {
        let mut state = self.0.lock();
        state.socket.with_socket(|socket| Layout::read(socket, family, table)).ok()?
    }

    /// Applies the requests atomically. Each must change something, or the kernel may not count the
    /// transaction.
    ///
    /// # Errors
    ///
    /// Returns an error if the kernel rejects a request. Nothing is changed then.
    pub(super) fn commit(&self, mut requests: Vec<Vec<u8>>) -> io::Result<()> {
        // Only the last request asks for an acknowledgment. The kernel reports errors regardless,
        // and before that acknowledgment.
        let Some(last) = requests.last_mut() else { return Ok(()) };
        let mut last = NetlinkBuffer::new(last.as_mut_slice());
        let flags = last.flags();
        last.set_flags(flags | NLM_F_ACK);

        requests.insert(0, netfilter_request(0, message::SUBSYSTEM, 0, ControlMessage::BatchBegin));
        requests.push(netfilter_request(0, message::SUBSYSTEM, 0, ControlMessage::BatchEnd));
        let batch = requests.concat();

        let mut state = self.0.lock();
        state.socket.with_socket(|socket| {
            if batch.len() > LARGE_BATCH {
                // The host's limit cannot be exceeded in a user namespace.
                sockopt::set_socket_send_buffer_size_force(socket, batch.len())
                    .or_else(|_| sockopt::set_socket_send_buffer_size(socket, batch.len()))?;
            }
            socket.send(&batch, 0)?;
            match count_acks(&receive(socket)?)? {
                0 => Err(io::Error::other("the kernel did not acknowledge the transaction")),
                _ => Ok(()),
            }
        })?;
        state.commits = state.commits.wrapping_add(1);
        Ok(())
    }
}

/// Calls `visit` with the attributes of each object in `table` that matches `filter`.
pub(super) fn dump_objects(
    socket: &Socket,
    family: Family,
    table: &str,
    kind: Kind,
    filter: Attributes,
    mut visit: impl FnMut(&[u8]),
) -> io::Result<()> {
    let request = filter.name(message::TABLE, table).request(kind, family, NLM_F_DUMP);
    dump_table(socket, &request, |frame| {
        let object = message::attributes(frame);
        if message::find_name(object, message::TABLE) == table.as_bytes() {
            visit(object);
        }
    })
}

/// Returns the ruleset generation, which every transaction increments.
fn generation(socket: &Socket) -> io::Result<u32> {
    socket.send(&Attributes::new().request(Kind::GetGeneration, Family::V4, 0), 0)?;
    let response = receive(socket)?;
    // This fails if the response is an error message.
    count_acks(&response)?;
    let attributes = frames(&response).next().map(|frame| message::attributes(&frame));
    let id = message::find(attributes.unwrap_or_default(), &[message::GEN_ID]);
    <[u8; 4]>::try_from(id).map(u32::from_be_bytes).map_err(io::Error::other)
}
