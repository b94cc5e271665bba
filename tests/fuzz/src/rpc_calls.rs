//! Fuzzes gRPC services with random messages over real connections.

use std::time::Duration;

use prost::bytes::{Buf, BufMut};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::Random;
use crate::random_message::{Call, Dictionary, Schema};

/// Services exposed to other nodes on the cluster port.
pub const CLUSTER_SERVICES: [&str; 7] =
    ["Dispatcher", "NodeCa", "Raft", "Control", "Blobs", "VolumeTransfer", "Audit"];
/// Services exposed to users on the node's local socket.
pub const LOCAL_SERVICES: [&str; 22] = [
    "Alerts",
    "BackupPolicies",
    "BackupRuns",
    "Builds",
    "ClusterRestore",
    "Configs",
    "Containers",
    "Control",
    "GitSources",
    "Images",
    "Ingress",
    "Lock",
    "Projects",
    "Recovery",
    "Secrets",
    "Stacks",
    "StateBackups",
    "Stats",
    "Templates",
    "Tokens",
    "Users",
    "Volumes",
];

/// Number of concurrent calls.
const CONCURRENCY: usize = 16;
/// Time after which a call is canceled, as if the client had disconnected.
const CALL_TIMEOUT: Duration = Duration::from_millis(150);
/// Maximum number of responses to read from a stream.
const MAX_RESPONSES: usize = 8;

/// A client's name and connection.
pub type Caller = (&'static str, Channel);

/// Calls every RPC once as every caller, then makes random calls until `time` has elapsed. Returns
/// the number of calls that received a response. The test must check their side effects.
pub async fn fuzz_services(
    schema: &Schema,
    services: &[&str],
    callers: &[Caller],
    words: &mut Dictionary,
    (seed, time): (u64, Duration),
) -> usize {
    let calls = schema.calls_of(services);
    let mut random = Random::new(seed);
    let end = Instant::now() + time;
    let (mut sent, mut accepted) = (0, 0);
    // Cover each combination of RPC and caller first, then choose randomly.
    while sent < calls.len() * callers.len() || Instant::now() < end {
        let mut in_flight = JoinSet::new();
        for _ in 0..CONCURRENCY {
            let (call, caller) = match sent < calls.len() * callers.len() {
                true => (calls[sent % calls.len()], &callers[sent / calls.len()]),
                false => (*random.pick(&calls), random.pick(callers)),
            };
            sent += 1;
            let count = if call.client_streaming { 1 + random.below(6) } else { 1 };
            let mut messages: Vec<Vec<u8>> =
                (0..count).map(|_| schema.generate(call, words, &mut random)).collect();
            if let Some(opening) = call.first_message.as_ref().filter(|_| random.below(2) == 0) {
                match call.client_streaming {
                    true => messages.insert(0, opening.clone()),
                    // In protobuf, the last occurrence of a field wins.
                    false => messages[0].splice(..0, opening.iter().copied()).for_each(drop),
                }
            }
            in_flight.spawn(invoke(caller.1.clone(), call.clone(), messages));
        }
        while let Some(responses) = in_flight.join_next().await {
            let responses = responses.expect("call task should not panic");
            accepted += usize::from(!responses.is_empty());
            for response in responses {
                words.learn(&response, &mut random);
            }
        }
    }
    eprintln!("{sent} calls, {accepted} with a response");
    accepted
}

async fn invoke(channel: Channel, call: Call, messages: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let mut responses = Vec::new();
    let exchange = async {
        let mut client = Grpc::new(channel);
        client.ready().await.ok()?;
        let path = PathAndQuery::try_from(call.path.as_str()).expect("RPC path should be valid");
        let request = Request::new(tokio_stream::iter(messages));
        let mut stream = client.streaming(request, path, RawCodec).await.ok()?.into_inner();
        while responses.len() < MAX_RESPONSES {
            responses.push(stream.message().await.ok()??);
        }
        Some(())
    };
    // Most calls are rejected, and some never finish.
    let _ = timeout(CALL_TIMEOUT, exchange).await;
    responses
}

/// Calls `path` with a message that is not valid protobuf, and returns the resulting status. This
/// shows whether the call is authorized, without any side effect.
///
/// # Panics
/// Panics if `path` or a header is invalid, or the channel is closed.
pub async fn probe(channel: Channel, path: &str, headers: &[(&'static str, &str)]) -> Status {
    let mut client = Grpc::new(channel);
    client.ready().await.expect("the channel is open");
    let path = PathAndQuery::try_from(path).expect("the path is valid");
    // A truncated varint.
    let mut request = Request::new(vec![0xff]);
    for &(name, value) in headers {
        request.metadata_mut().insert(name, value.parse().expect("the header is valid"));
    }
    client.unary(request, path, RawCodec).await.err().unwrap_or_else(|| Status::ok(""))
}

/// A codec that passes raw message bytes through.
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&item);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        let mut bytes = vec![0; buffer.remaining()];
        buffer.copy_to_slice(&mut bytes);
        Ok(Some(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_service_is_fuzzed() {
        let schema = Schema::from_descriptors(shoal_proto::FILE_DESCRIPTOR_SET);
        let tried = CLUSTER_SERVICES.into_iter().chain(LOCAL_SERVICES).collect();
        assert_eq!(
            schema.services(),
            tried,
            "add the new service to one of the lists above so that it is fuzzed"
        );
    }
}
