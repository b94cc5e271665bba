//! Attaches BPF programs to interfaces as traffic control filters (tc-bpf(8)).

use std::os::fd::{AsRawFd, OwnedFd};

use futures_util::StreamExt;
use rtnetlink::packet_core::{
    DefaultNla, NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::tc::{
    TcAttribute, TcBpfFlags, TcFilterBpf, TcFilterBpfOption, TcHandle, TcMessage, TcOption,
};
use rtnetlink::{Error, Handle};

use crate::kernel::bpf::Instruction;

/// `TC_ACT_OK`: accept the frame and skip the remaining filters.
pub(crate) const PASS: u32 = 0;
/// `TC_ACT_SHOT`.
pub(crate) const DROP: u32 = 2;
/// `TC_ACT_UNSPEC`: continue with the next filter, or accept the frame after the last.
pub(crate) const NEXT: u32 = u32::MAX;
/// `TCA_BPF_OPS_LEN` and `TCA_BPF_OPS`.
const PROGRAM_LENGTH: u16 = 4;
const PROGRAM: u16 = 5;
/// `ETH_P_ALL`.
const ALL_PROTOCOLS: u16 = 3;

/// Adds the `clsact` queueing discipline, which an interface needs before it can have filters.
pub(crate) async fn add_hooks(netlink: &Handle, device: u32) -> Result<(), Error> {
    let mut hooks = TcMessage::with_index(device.cast_signed());
    hooks.header.parent = TcHandle::CLSACT;
    hooks.header.handle = TcHandle { major: 0xffff, minor: 0 };
    hooks.attributes = vec![TcAttribute::Kind("clsact".to_owned())];
    send(netlink, RouteNetlinkMessage::NewQueueDiscipline(hooks), NLM_F_CREATE).await
}

/// The position of a filter. Filters run by ascending priority, and then newest first.
pub(crate) struct Filter(TcMessage);

impl Filter {
    /// Selects a filter for the frames that `device` receives.
    pub(crate) fn ingress(device: u32, priority: u16) -> Self {
        Self::new(device, TcHandle::MIN_INGRESS, priority)
    }

    /// Selects a filter for the frames that `device` transmits.
    pub(crate) fn egress(device: u32, priority: u16) -> Self {
        Self::new(device, TcHandle::MIN_EGRESS, priority)
    }

    fn new(device: u32, direction: u16, priority: u16) -> Self {
        let mut filter = TcMessage::with_index(device.cast_signed());
        filter.header.parent = TcHandle { major: 0xffff, minor: direction };
        filter.header.info = TcHandle { major: priority, minor: ALL_PROTOCOLS.to_be() }.into();
        filter.attributes = vec![TcAttribute::Kind(TcFilterBpf::KIND.to_owned())];
        Self(filter).with_handle(1)
    }

    /// Selects among the filters of one priority. The default handle is 1.
    pub(crate) fn with_handle(mut self, handle: u32) -> Self {
        self.0.header.handle = handle.into();
        self
    }

    /// Adds or replaces the filter with a classic BPF program.
    pub(crate) async fn set_classic(
        self,
        netlink: &Handle,
        program: &[Instruction],
    ) -> Result<(), Error> {
        let length = (program.len() as u16).to_ne_bytes().to_vec();
        let bytes = program.iter().flat_map(|instruction| instruction.bytes()).collect();
        let options = [DefaultNla::new(PROGRAM_LENGTH, length), DefaultNla::new(PROGRAM, bytes)];
        self.set(netlink, options.map(TcFilterBpfOption::Other).into()).await
    }

    /// Adds or replaces the filter with a loaded eBPF program.
    pub(crate) async fn set_ebpf(self, netlink: &Handle, program: &OwnedFd) -> Result<(), Error> {
        self.set(netlink, vec![TcFilterBpfOption::ProgFd(program.as_raw_fd().cast_unsigned())])
            .await
    }

    async fn set(
        mut self,
        netlink: &Handle,
        mut options: Vec<TcFilterBpfOption>,
    ) -> Result<(), Error> {
        options.push(TcFilterBpfOption::Flags(TcBpfFlags::DirectAction));
        let options = options.into_iter().map(TcOption::Bpf).collect();
        self.0.attributes.push(TcAttribute::Options(options));
        send(netlink, RouteNetlinkMessage::NewTrafficFilter(self.0), NLM_F_CREATE).await
    }

    /// Deletes the filter.
    pub(crate) async fn delete(self, netlink: &Handle) -> Result<(), Error> {
        send(netlink, RouteNetlinkMessage::DelTrafficFilter(self.0), 0).await
    }
}

async fn send(netlink: &Handle, message: RouteNetlinkMessage, flags: u16) -> Result<(), Error> {
    let mut request = NetlinkMessage::from(message);
    request.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
    let mut responses = netlink.clone().request(request)?;
    while let Some(response) = responses.next().await {
        if let NetlinkPayload::Error(error) = response.payload {
            return Err(Error::NetlinkError(error));
        }
    }
    Ok(())
}
