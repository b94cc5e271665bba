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
use crate::random_message::{Call, Schema, Words};

/// Services exposed to other nodes on the cluster port.
pub const BETWEEN_NODES: [&str; 5] = ["Dispatcher", "NodeCa", "Raft", "Control", "Blobs"];
/// Services exposed to users on the node's local socket.
pub const FOR_PEOPLE: [&str; 6] = ["Control", "Containers", "Images", "Builds", "Volumes", "Lock"];

/// Number of concurrent calls.
const AT_ONCE: usize = 16;
/// Time after which a call is canceled, as if the client had disconnected.
const PATIENCE: Duration = Duration::from_millis(150);
/// Maximum number of responses to read from a stream.
const ANSWERS: usize = 8;

/// A client's name and connection.
pub type Caller = (&'static str, Channel);

/// Calls every RPC once as every caller, then makes random calls until `time` has elapsed. Returns
/// the number of calls that received a response. The test must check their side effects.
pub async fn storm(
    schema: &Schema,
    services: &[&str],
    callers: &[Caller],
    words: &mut Words,
    (seed, time): (u64, Duration),
) -> usize {
    let calls = schema.calls_of(services);
    let mut random = Random::new(seed);
    let end = Instant::now() + time;
    let (mut made, mut taken) = (0, 0);
    // Cover each combination of RPC and caller first, then choose randomly.
    while made < calls.len() * callers.len() || Instant::now() < end {
        let mut under_way = JoinSet::new();
        for _ in 0..AT_ONCE {
            let (call, caller) = match made < calls.len() * callers.len() {
                true => (calls[made % calls.len()], &callers[made / calls.len()]),
                false => (*random.pick(&calls), random.pick(callers)),
            };
            made += 1;
            let count = if call.streams { 1 + random.below(6) } else { 1 };
            let mut messages: Vec<Vec<u8>> =
                (0..count).map(|_| schema.make(call, words, &mut random)).collect();
            if let Some(opening) = call.opening.as_ref().filter(|_| random.below(2) == 0) {
                match call.streams {
                    true => messages.insert(0, opening.clone()),
                    // In protobuf, the last occurrence of a field wins.
                    false => messages[0].splice(..0, opening.iter().copied()).for_each(drop),
                }
            }
            under_way.spawn(ask(caller.1.clone(), call.clone(), messages));
        }
        while let Some(answers) = under_way.join_next().await {
            let answers = answers.expect("call task should not panic");
            taken += usize::from(!answers.is_empty());
            for answer in answers {
                words.learn(&answer, &mut random);
            }
        }
    }
    eprintln!("{made} calls, {taken} with a response");
    taken
}

async fn ask(channel: Channel, call: Call, messages: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let mut answers = Vec::new();
    let asked = async {
        let mut client = Grpc::new(channel);
        client.ready().await.ok()?;
        let path = PathAndQuery::try_from(call.path.as_str()).expect("RPC path should be valid");
        let request = Request::new(tokio_stream::iter(messages));
        let mut stream = client.streaming(request, path, Bytes).await.ok()?.into_inner();
        while answers.len() < ANSWERS {
            answers.push(stream.message().await.ok()??);
        }
        Some(())
    };
    // Most calls are rejected, and some never finish.
    let _ = timeout(PATIENCE, asked).await;
    answers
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
    client.unary(request, path, Bytes).await.err().unwrap_or_else(|| Status::ok(""))
}

/// A codec that passes raw message bytes through.
struct Bytes;

impl Codec for Bytes {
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

impl Encoder for Bytes {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Bytes {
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
        let schema = Schema::of(shoal_proto::FILE_DESCRIPTOR_SET);
        let tried = BETWEEN_NODES.into_iter().chain(FOR_PEOPLE).collect();
        assert_eq!(
            schema.services(),
            tried,
            "add the new service to one of the lists above so that it is fuzzed"
        );
    }
}
