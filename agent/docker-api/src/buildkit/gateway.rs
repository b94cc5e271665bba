//! The `LLBBridge` service, through which buildx calls the Dockerfile frontend.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::v1::build_context::Source;
use tonic::Status;

use super::frontend::Options;
use super::job::Job;
use super::llb::{self, RemoteSource, State, raw_llb};
use super::messages::gateway::{
    Capability, FileRange, Pong, ReadFileRequest, ReadFileResponse, Ref, SolveRequest,
    SolveResponse, SolveResult, Stat, StatFileRequest, StatFileResponse,
};
use super::messages::llb::Definition;
use super::solve::{Referent, Solve, Solves};
use super::{check, remote_file};

const GATEWAY_CAPS: &str = "solve.base return readfile statfile importcaches proto.refarray \
    reference.output frontend.inputs frontend.caps gateway.solve.metadata gateway.evaluate";

/// Attestations are omitted, because buildx would request one by default. Some operations and cache
/// backends are listed only so that the client sends them and gets an explanation.
const LLB_CAPS: &str = "constraints platform meta.description meta.exportcache meta.ignorecache \
    file.base source.git source.git.fullurl source.git.subdir source.git.keepgitdir \
    source.git.httpauth source.git.knownsshhosts source.git.mountsshsock source.git.checksum \
    source.git.skipsubmodules source.http source.image source.local exec.meta.base \
    exec.mount.bind exporter.multiple exporter.sourcedateepoch gc.freespacefilter cache.gha cache.s3";

pub(super) fn ping() -> Pong {
    let list = |ids: &str| -> Vec<Capability> {
        ids.split(' ').map(|id| Capability { id: id.to_owned(), enabled: true }).collect()
    };
    Pong { gateway_caps: list(GATEWAY_CAPS), llb_caps: list(LLB_CAPS) }
}

/// Records a build and returns a reference to it. Only the targets that it depends on are built
/// now, because bake keeps their solves open only until this call returns.
pub(super) async fn solve(
    solves: &Solves,
    solve: &Solve,
    request: SolveRequest,
) -> Result<SolveResponse, Status> {
    let control = solve.request().await?;
    let result = if let Some(definition) = &request.definition {
        let State::Remote(source) = llb::read(definition)? else { return Err(raw_llb()) };
        Referent::Remote(source)
    } else {
        let mut inputs = BTreeMap::new();
        for (name, definition) in &request.inputs {
            inputs.insert(name.clone(), input(solves, definition).await?);
        }
        let options = Options::parse(&request.frontend, &request.options, &inputs)?;
        let job = Job::new(&solves.buildkit, &control, options, &solve.reporter).await?;
        if job.spec.check {
            let metadata = check::run(&job).await?.into_iter();
            let metadata = metadata.map(|(key, value)| (key, value.into_bytes())).collect();
            return Ok(SolveResponse { result: Some(SolveResult { reference: None, metadata }) });
        }
        Referent::Job(Arc::new(job))
    };
    let id = solve.add(result)?;
    let reference = Some(Ref { definition: Some(llb::for_reference(&id)), id });
    Ok(SolveResponse { result: Some(SolveResult { reference, metadata: BTreeMap::new() }) })
}

/// Converts a frontend input to a build context. If the input is another target, builds it first.
async fn input(solves: &Solves, definition: &Definition) -> Result<Source, Status> {
    let referent = match llb::read(definition)? {
        State::Reference(reference) => solves.resolve(&reference)?,
        State::Remote(source) => Referent::Remote(source),
    };
    match referent {
        Referent::Job(job) => {
            let image = job.image().await?;
            Ok(Source::Image(if job.spec.platforms.len() > 1 { image.digest } else { image.id }))
        }
        Referent::Remote(RemoteSource::Context(url)) => Ok(Source::Url(url)),
        Referent::Remote(RemoteSource::File(_)) => Err(raw_llb()),
    }
}

pub(super) async fn stat_file(
    solves: &Solves,
    StatFileRequest { reference, path }: StatFileRequest,
) -> Result<StatFileResponse, Status> {
    let size = file(solves, &reference, &path).await?.len() as i64;
    Ok(StatFileResponse { stat: Some(Stat { path, size }) })
}

pub(super) async fn read_file(
    solves: &Solves,
    request: ReadFileRequest,
) -> Result<ReadFileResponse, Status> {
    let mut data = file(solves, &request.reference, &request.path).await?;
    if let Some(FileRange { offset, length }) = request.range {
        data = data.into_iter().skip(offset as usize).take(length as usize).collect();
    }
    Ok(ReadFileResponse { data })
}

async fn file(solves: &Solves, reference: &str, path: &str) -> Result<Vec<u8>, Status> {
    let Referent::Remote(source) = solves.resolve(reference)? else { return Err(raw_llb()) };
    remote_file::read(solves.buildkit.client(), source, path).await
}
