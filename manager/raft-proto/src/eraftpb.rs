//! The messages defined in `eraftpb.proto` of raft-proto 0.7.0, with the accessors that the raft
//! crate calls.

use std::sync::LazyLock;

use protobuf::error::WireError;
use protobuf::reflect::MessageDescriptor;
use protobuf::{
    Clear, CodedInputStream, CodedOutputStream, ProtobufError, ProtobufResult, UnknownFields,
};

/// The entry is a type of change that needs to be applied. It contains two data fields.
/// While the fields are built into the model; their usage is determined by the entry_type.
///
/// For normal entries, the data field should contain the data change that should be applied.
/// The context field can be used for any contextual data that might be relevant to the
/// application of the data.
///
/// For configuration changes, the data will contain the ConfChange message and the
/// context will provide anything needed to assist the configuration change. The context
/// if for the user to set and use in this case.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Entry {
    #[prost(enumeration = "EntryType", tag = "1")]
    pub entry_type: i32,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub data: Vec<u8>,
    #[prost(bytes = "vec", tag = "6")]
    pub context: Vec<u8>,
    /// Deprecated! It is kept for backward compatibility.
    /// TODO: remove it in the next major release.
    #[prost(bool, tag = "5")]
    pub sync_log: bool,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct SnapshotMetadata {
    /// The current `ConfState`.
    #[prost(message, optional, tag = "1")]
    pub conf_state: Option<ConfState>,
    /// The applied index.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The term of the applied index.
    #[prost(uint64, tag = "3")]
    pub term: u64,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct Snapshot {
    #[prost(bytes = "vec", tag = "1")]
    pub data: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SnapshotMetadata>,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct Message {
    #[prost(enumeration = "MessageType", tag = "1")]
    pub msg_type: i32,
    #[prost(uint64, tag = "2")]
    pub to: u64,
    #[prost(uint64, tag = "3")]
    pub from: u64,
    #[prost(uint64, tag = "4")]
    pub term: u64,
    /// logTerm is generally used for appending Raft logs to followers. For example,
    /// (type=MsgAppend,index=100,log_term=5) means leader appends entries starting at
    /// index=101, and the term of entry at index 100 is 5.
    /// (type=MsgAppendResponse,reject=true,index=100,log_term=5) means follower rejects some
    /// entries from its leader as it already has an entry with term 5 at index 100.
    #[prost(uint64, tag = "5")]
    pub log_term: u64,
    #[prost(uint64, tag = "6")]
    pub index: u64,
    #[prost(message, repeated, tag = "7")]
    pub entries: Vec<Entry>,
    #[prost(uint64, tag = "8")]
    pub commit: u64,
    #[prost(uint64, tag = "15")]
    pub commit_term: u64,
    #[prost(message, optional, tag = "9")]
    pub snapshot: Option<Snapshot>,
    #[prost(uint64, tag = "13")]
    pub request_snapshot: u64,
    #[prost(bool, tag = "10")]
    pub reject: bool,
    #[prost(uint64, tag = "11")]
    pub reject_hint: u64,
    #[prost(bytes = "vec", tag = "12")]
    pub context: Vec<u8>,
    #[prost(uint64, tag = "14")]
    pub deprecated_priority: u64,
    /// If this new field is not set, then use the above old field; otherwise
    /// use the new field. When broadcasting request vote, both fields are
    /// set if the priority is larger than 0. This change is not a fully
    /// compatible change, but it makes minimal impact that only new priority
    /// is not recognized by the old nodes during rolling update.
    #[prost(int64, tag = "16")]
    pub priority: i64,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct HardState {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub vote: u64,
    #[prost(uint64, tag = "3")]
    pub commit: u64,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfState {
    #[prost(uint64, repeated, tag = "1")]
    pub voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub learners: Vec<u64>,
    /// The voters in the outgoing config. If not empty the node is in joint consensus.
    #[prost(uint64, repeated, tag = "3")]
    pub voters_outgoing: Vec<u64>,
    /// The nodes that will become learners when the outgoing config is removed.
    /// These nodes are necessarily currently in nodes_joint (or they would have
    /// been added to the incoming config right away).
    #[prost(uint64, repeated, tag = "4")]
    pub learners_next: Vec<u64>,
    /// If set, the config is joint and Raft will automatically transition into
    /// the final config (i.e. remove the outgoing config) when this is safe.
    #[prost(bool, tag = "5")]
    pub auto_leave: bool,
}
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfChange {
    #[prost(enumeration = "ConfChangeType", tag = "2")]
    pub change_type: i32,
    #[prost(uint64, tag = "3")]
    pub node_id: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub context: Vec<u8>,
    #[prost(uint64, tag = "1")]
    pub id: u64,
}
/// ConfChangeSingle is an individual configuration change operation. Multiple
/// such operations can be carried out atomically via a ConfChangeV2.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfChangeSingle {
    #[prost(enumeration = "ConfChangeType", tag = "1")]
    pub change_type: i32,
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
}
/// ConfChangeV2 messages initiate configuration changes. They support both the
/// simple "one at a time" membership change protocol and full Joint Consensus
/// allowing for arbitrary changes in membership.
///
/// The supplied context is treated as an opaque payload and can be used to
/// attach an action on the state machine to the application of the config change
/// proposal. Note that contrary to Joint Consensus as outlined in the Raft
/// paper\[1\], configuration changes become active when they are *applied* to the
/// state machine (not when they are appended to the log).
///
/// The simple protocol can be used whenever only a single change is made.
///
/// Non-simple changes require the use of Joint Consensus, for which two
/// configuration changes are run. The first configuration change specifies the
/// desired changes and transitions the Raft group into the joint configuration,
/// in which quorum requires a majority of both the pre-changes and post-changes
/// configuration. Joint Consensus avoids entering fragile intermediate
/// configurations that could compromise survivability. For example, without the
/// use of Joint Consensus and running across three availability zones with a
/// replication factor of three, it is not possible to replace a voter without
/// entering an intermediate configuration that does not survive the outage of
/// one availability zone.
///
/// The provided ConfChangeTransition specifies how (and whether) Joint Consensus
/// is used, and assigns the task of leaving the joint configuration either to
/// Raft or the application. Leaving the joint configuration is accomplished by
/// proposing a ConfChangeV2 with only and optionally the Context field
/// populated.
///
/// For details on Raft membership changes, see:
///
/// \[1\]: <https://github.com/ongardie/dissertation/blob/master/online-trim.pdf>
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfChangeV2 {
    #[prost(enumeration = "ConfChangeTransition", tag = "1")]
    pub transition: i32,
    #[prost(message, repeated, tag = "2")]
    pub changes: Vec<ConfChangeSingle>,
    #[prost(bytes = "vec", tag = "3")]
    pub context: Vec<u8>,
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum EntryType {
    EntryNormal = 0,
    EntryConfChange = 1,
    EntryConfChangeV2 = 2,
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum MessageType {
    MsgHup = 0,
    MsgBeat = 1,
    MsgPropose = 2,
    MsgAppend = 3,
    MsgAppendResponse = 4,
    MsgRequestVote = 5,
    MsgRequestVoteResponse = 6,
    MsgSnapshot = 7,
    MsgHeartbeat = 8,
    MsgHeartbeatResponse = 9,
    MsgUnreachable = 10,
    MsgSnapStatus = 11,
    MsgCheckQuorum = 12,
    MsgTransferLeader = 13,
    MsgTimeoutNow = 14,
    MsgReadIndex = 15,
    MsgReadIndexResp = 16,
    MsgRequestPreVote = 17,
    MsgRequestPreVoteResponse = 18,
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum ConfChangeTransition {
    /// Automatically use the simple protocol if possible, otherwise fall back
    /// to ConfChangeType::Implicit. Most applications will want to use this.
    Auto = 0,
    /// Use joint consensus unconditionally, and transition out of them
    /// automatically (by proposing a zero configuration change).
    ///
    /// This option is suitable for applications that want to minimize the time
    /// spent in the joint configuration and do not store the joint configuration
    /// in the state machine (outside of InitialState).
    Implicit = 1,
    /// Use joint consensus and remain in the joint configuration until the
    /// application proposes a no-op configuration change. This is suitable for
    /// applications that want to explicitly control the transitions, for example
    /// to use a custom payload (via the Context field).
    Explicit = 2,
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum ConfChangeType {
    AddNode = 0,
    RemoveNode = 1,
    AddLearnerNode = 2,
}

/// Fields of an enumeration; `prost` itself has their setters.
macro_rules! enumerations {
    ($($message:ident $field:ident $kind:ident $get:ident)*) => {$(
        impl $message {
            pub fn $get(&self) -> $kind {
                match $kind::try_from(self.$field) {
                    Ok(value) => value,
                    Err(_) => panic!("unknown {}: {}", stringify!($kind), self.$field),
                }
            }
        }
    )*};
}

enumerations! {
    Entry entry_type EntryType get_entry_type
    Message msg_type MessageType get_msg_type
    ConfChange change_type ConfChangeType get_change_type
    ConfChangeSingle change_type ConfChangeType get_change_type
    ConfChangeV2 transition ConfChangeTransition get_transition
}

macro_rules! numbers {
    ($($message:ident $field:ident $kind:ty, $get:ident $set:ident)*) => {$(
        impl $message {
            pub fn $get(&self) -> $kind {
                self.$field
            }

            pub fn $set(&mut self, value: $kind) {
                self.$field = value;
            }
        }
    )*};
}

numbers! {
    Entry index u64, get_index set_index
    Entry term u64, get_term set_term
    SnapshotMetadata index u64, get_index set_index
    SnapshotMetadata term u64, get_term set_term
    Message index u64, get_index set_index
    Message term u64, get_term set_term
    Message commit u64, get_commit set_commit
    Message priority i64, get_priority set_priority
    HardState commit u64, get_commit set_commit
}

/// Bytes and repeated fields.
macro_rules! lists {
    ($($message:ident $field:ident $kind:ty, $get:ident $set:ident $edit:ident $take:ident)*) => {$(
        impl $message {
            pub fn $get(&self) -> &[$kind] {
                &self.$field
            }

            pub fn $set(&mut self, value: Vec<$kind>) {
                self.$field = value;
            }

            pub fn $edit(&mut self) -> &mut Vec<$kind> {
                &mut self.$field
            }

            pub fn $take(&mut self) -> Vec<$kind> {
                std::mem::take(&mut self.$field)
            }
        }
    )*};
}

lists! {
    Entry data u8, get_data set_data mut_data take_data
    Entry context u8, get_context set_context mut_context take_context
    Snapshot data u8, get_data set_data mut_data take_data
    Message entries Entry, get_entries set_entries mut_entries take_entries
    Message context u8, get_context set_context mut_context take_context
    ConfState voters u64, get_voters set_voters mut_voters take_voters
    ConfState learners u64, get_learners set_learners mut_learners take_learners
    ConfState voters_outgoing u64, get_voters_outgoing set_voters_outgoing mut_voters_outgoing take_voters_outgoing
    ConfState learners_next u64, get_learners_next set_learners_next mut_learners_next take_learners_next
    ConfChange context u8, get_context set_context mut_context take_context
    ConfChangeV2 changes ConfChangeSingle, get_changes set_changes mut_changes take_changes
    ConfChangeV2 context u8, get_context set_context mut_context take_context
}

macro_rules! messages {
    ($($message:ident $field:ident $kind:ident, $has:ident $get:ident $set:ident $edit:ident $take:ident)*) => {$(
        impl $message {
            pub fn $has(&self) -> bool {
                self.$field.is_some()
            }

            pub fn $get(&self) -> &$kind {
                static UNSET: LazyLock<$kind> = LazyLock::new($kind::default);
                self.$field.as_ref().unwrap_or(&UNSET)
            }

            pub fn $set(&mut self, value: $kind) {
                self.$field = Some(value);
            }

            pub fn $edit(&mut self) -> &mut $kind {
                self.$field.get_or_insert_default()
            }

            pub fn $take(&mut self) -> $kind {
                self.$field.take().unwrap_or_default()
            }
        }
    )*};
}

messages! {
    SnapshotMetadata conf_state ConfState, has_conf_state get_conf_state set_conf_state mut_conf_state take_conf_state
    Snapshot metadata SnapshotMetadata, has_metadata get_metadata set_metadata mut_metadata take_metadata
    Message snapshot Snapshot, has_snapshot get_snapshot set_snapshot mut_snapshot take_snapshot
}

/// What the raft crate asks of a message goes by the trait of the `protobuf` crate: sizes, and whole
/// messages from and to bytes. It never calls the rest.
macro_rules! protobuf_messages {
    ($($message:ident)*) => {$(
        impl Clear for $message {
            fn clear(&mut self) {
                prost::Message::clear(self);
            }
        }

        impl protobuf::Message for $message {
            fn compute_size(&self) -> u32 {
                prost::Message::encoded_len(self) as u32
            }

            fn get_cached_size(&self) -> u32 {
                self.compute_size()
            }

            fn write_to_bytes(&self) -> ProtobufResult<Vec<u8>> {
                Ok(prost::Message::encode_to_vec(self))
            }

            fn merge_from_bytes(&mut self, bytes: &[u8]) -> ProtobufResult<()> {
                prost::Message::merge(self, bytes)
                    .map_err(|_| ProtobufError::WireError(WireError::Other))
            }

            fn new() -> Self {
                Self::default()
            }

            fn is_initialized(&self) -> bool {
                true
            }

            fn as_any(&self) -> &dyn std::any::Any {
                self
            }

            fn descriptor(&self) -> &'static MessageDescriptor {
                Self::descriptor_static()
            }

            fn default_instance() -> &'static Self {
                static UNSET: LazyLock<$message> = LazyLock::new($message::default);
                &UNSET
            }

            fn write_to_with_cached_sizes(&self, _: &mut CodedOutputStream<'_>) -> ProtobufResult<()> {
                unimplemented!("raft writes whole messages")
            }

            fn merge_from(&mut self, _: &mut CodedInputStream<'_>) -> ProtobufResult<()> {
                unimplemented!("raft reads whole messages")
            }

            fn get_unknown_fields(&self) -> &UnknownFields {
                unimplemented!("prost keeps none")
            }

            fn mut_unknown_fields(&mut self) -> &mut UnknownFields {
                unimplemented!("prost keeps none")
            }
        }
    )*};
}

protobuf_messages! {
    Entry SnapshotMetadata Snapshot Message HardState ConfState ConfChange ConfChangeSingle ConfChangeV2
}
