//! Relays a TCP connection into a container's network namespace.

use std::fs::File;
use std::io;
use std::time::Duration;

use shoal_proto::v1::forward_port_request::Part;
use shoal_proto::v1::{ForwardPortRequest, ForwardPortResponse};
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tokio_util::io::ReaderStream;

use super::ContainerOps;
use crate::container::loopback::connect;
use crate::ops::{OpError, OpStream};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CHUNK_BYTES: usize = 64 << 10;

impl ContainerOps {
    pub(crate) async fn forward_port(
        &self,
        mut input: OpStream<ForwardPortRequest>,
    ) -> Result<OpStream<ForwardPortResponse>, OpError> {
        let first = input.next().await.transpose()?.and_then(|request| request.part);
        let Some(Part::Header(header)) = first else {
            return Err(OpError::Invalid("the first message must be a header".to_owned()));
        };

        let id = self.target(&header.container)?.id().to_owned();
        let Ok(port) = u16::try_from(header.port) else {
            return Err(OpError::Invalid(format!("invalid port {}", header.port)));
        };
        if port == 0 {
            // There is nothing to connect to, so the call only checks that the container exists.
            return Ok(Box::pin(tokio_stream::empty()));
        }

        let runtime = self.node().runtime.clone();
        let netns = shoal_spawn::blocking(move || runtime.network_namespace(&id)).await??;
        let failed = move |error: io::Error| {
            OpError::Failed(format!(
                "the connection to localhost:{port} in {} failed: {error}",
                header.container
            ))
        };
        let netns = File::open(netns.path()).map_err(&failed)?;
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect(netns, port)).await;
        let stream = connected.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(&failed)?;
        stream.set_nodelay(true).map_err(&failed)?;

        let (reader, mut writer) = stream.into_split();
        let mut upload = JoinSet::new();
        upload.spawn(async move {
            while let Some(Ok(ForwardPortRequest { part: Some(Part::Data(data)) })) =
                input.next().await
            {
                writer.write_all(&data).await?;
            }
            writer.shutdown().await
        });
        Ok(Box::pin(ReaderStream::with_capacity(reader, MAX_CHUNK_BYTES).map(move |chunk| {
            // Dropping the response stream aborts the upload.
            let _upload = &upload;
            chunk.map(|data| ForwardPortResponse { data: data.into() }).map_err(&failed)
        })))
    }
}
