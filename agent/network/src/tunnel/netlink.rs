//! Configures the kernel's WireGuard over generic netlink (linux/wireguard.h).

use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use netlink_packet_core::{Emitable, NLM_F_ACK, NLM_F_DUMP, ParseableParametrized};
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_generic::{GenlFamily, GenlHeader, GenlMessage};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr as IpAttribute,
    WireguardAttribute as Attribute, WireguardCmd, WireguardDeviceFlags, WireguardMessage,
    WireguardPeer, WireguardPeerAttribute as PeerAttribute, WireguardPeerFlags,
};
use netlink_sys::protocols::NETLINK_GENERIC;
use netlink_sys::{Socket, SocketAddr};
use shoal_proto::net::WIREGUARD_PORT;

use super::config::{Change, KEEPALIVE_INTERVAL, State, handshake_time};
use super::keys::PrivateKey;
use crate::kernel::{netlink, rtnl};

/// A connection to the WireGuard interfaces of one network namespace.
pub(super) struct Client {
    socket: Socket,
    family: u16,
}

impl Client {
    /// Connects in the calling thread's namespace. Fails if the kernel has no WireGuard.
    pub(super) fn open() -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_GENERIC)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        let nlas = vec![GenlCtrlAttrs::FamilyName(WireguardMessage::family_name().to_owned())];
        let request = GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas };
        let responses = rtnl::call(|| call(&socket, request.family_id(), NLM_F_ACK, request))?;
        let family = responses.iter().flat_map(|attribute| &attribute.nlas).find_map(|attribute| {
            match attribute {
                GenlCtrlAttrs::FamilyId(id) => Some(*id),
                _ => None,
            }
        });
        Ok(Self { socket, family: family.ok_or(io::ErrorKind::Unsupported)? })
    }

    pub(super) fn get(&self, device: &str) -> io::Result<State> {
        let attributes = vec![Attribute::IfName(device.to_owned())];
        let request = WireguardMessage { cmd: WireguardCmd::GetDevice, attributes };
        let responses = call(&self.socket, self.family, NLM_F_DUMP, request)?;
        let mut state = State::default();
        for attribute in responses.into_iter().flat_map(|response| response.attributes) {
            match attribute {
                Attribute::PrivateKey(key) => state.private_key = Some(PrivateKey(key)),
                Attribute::Peers(all) => all.iter().for_each(|peer| read_peer(peer, &mut state)),
                _ => {}
            }
        }
        Ok(state)
    }

    pub(super) fn set(&self, device: &str, change: &Change) -> io::Result<()> {
        let mut attributes = attributes(change);
        attributes.push(Attribute::IfName(device.to_owned()));
        let request = WireguardMessage { cmd: WireguardCmd::SetDevice, attributes };
        call(&self.socket, self.family, NLM_F_ACK, request).map(drop)
    }
}

/// Sends a request and returns the responses up to its acknowledgment or the end of its dump.
fn call<F>(socket: &Socket, family: u16, flags: u16, payload: F) -> io::Result<Vec<F>>
where
    F: GenlFamily + Emitable + ParseableParametrized<[u8], GenlHeader> + Debug,
{
    let payload = netlink::encode(&GenlMessage::from_payload(payload));
    let mut responses = Vec::new();
    netlink::dump_table(socket, &netlink::request(family, flags, &payload), |frame| {
        let response = GenlMessage::<F>::parse_with_param(frame.payload(), family);
        // The parser's error may quote the message, which contains the private key.
        let response = response.map_err(|_| io::Error::from(io::ErrorKind::InvalidData));
        responses.push(response.map(|response| response.payload));
    })?;
    responses.into_iter().collect()
}

fn attributes(change: &Change) -> Vec<Attribute> {
    let peer = |attributes| vec![Attribute::Peers(vec![WireguardPeer(attributes)])];
    match *change {
        Change::Reset(key) => vec![
            Attribute::ListenPort(WIREGUARD_PORT),
            Attribute::Flags(WireguardDeviceFlags::ReplacePeers),
            Attribute::PrivateKey(key.0),
        ],
        Change::RemovePeer(key) => peer(vec![
            PeerAttribute::PublicKey(key),
            PeerAttribute::Flags(WireguardPeerFlags::RemoveMe),
        ]),
        Change::AddPeer(key, address) => peer(vec![
            PeerAttribute::PublicKey(key),
            PeerAttribute::Endpoint((address, WIREGUARD_PORT).into()),
            PeerAttribute::PersistentKeepalive(KEEPALIVE_INTERVAL),
            PeerAttribute::AllowedIps(vec![WireguardAllowedIp(vec![
                IpAttribute::Family(WireguardAddressFamily::Ipv4),
                IpAttribute::IpAddr(address.into()),
                IpAttribute::Cidr(32),
            ])]),
        ]),
    }
}

/// Adds a peer's attributes to `state`. A dump may split one peer across two messages.
fn read_peer(peer: &WireguardPeer, state: &mut State) {
    let Some(PeerAttribute::PublicKey(key)) = peer.0.first() else { return };
    let state = state.peers.entry(*key).or_default();
    for attribute in &peer.0 {
        match attribute {
            PeerAttribute::LastHandshake(time) => {
                state.handshake = u64::try_from(time.seconds).ok().and_then(handshake_time);
            }
            PeerAttribute::AllowedIps(all) => state.address = all.iter().find_map(address),
            _ => {}
        }
    }
}

fn address(allowed: &WireguardAllowedIp) -> Option<Ipv4Addr> {
    allowed.0.iter().find_map(|attribute| match attribute {
        IpAttribute::IpAddr(IpAddr::V4(address)) => Some(*address),
        _ => None,
    })
}
