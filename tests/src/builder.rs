//! Runs builds directly through the agent's API, as `ctl build` does.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use hyper_util::rt::TokioIo;
use shoal_proto::v1::build_context::Source;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_request::Request;
use shoal_proto::v1::build_step::State;
use shoal_proto::v1::builds_client::BuildsClient;
use shoal_proto::v1::{BuildContext, BuildDone, BuildRequest, BuildSpec, ClientFile};
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint, Uri};

/// Progress and result reported by a build.
#[derive(Debug, Default)]
pub struct BuildReport {
    pub done: Option<BuildDone>,
    /// Error message if the build failed.
    pub error: String,
    /// Last reported state of each step, by step name.
    pub steps: BTreeMap<String, State>,
    pub output: String,
    pub warnings: Vec<String>,
}

impl BuildReport {
    /// Counts the steps in the given state.
    #[must_use]
    pub fn count(&self, state: State) -> usize {
        self.steps.values().filter(|actual| **actual == state).count()
    }

    /// Asserts that the build succeeded.
    pub fn assert_success(&self) {
        assert!(self.done.is_some(), "{self:#?}");
    }

    /// Returns the build result. Panics if the build failed.
    #[must_use]
    pub fn done(&self) -> &BuildDone {
        self.done.as_ref().unwrap_or_else(|| panic!("{self:#?}"))
    }
}

async fn connect(socket: &Path) -> BuildsClient<Channel> {
    let socket = socket.to_owned();
    let connector = tower::service_fn(move |_: Uri| {
        let socket = socket.clone();
        async move { Ok::<_, std::io::Error>(TokioIo::new(UnixStream::connect(socket).await?)) }
    });
    let endpoint = Endpoint::from_static("http://agent");
    BuildsClient::new(endpoint.connect_with_connector(connector).await.unwrap())
}

/// Builds the `context` directory, keeping it open during the build. Cancels the build once `stop`
/// returns true for the progress so far.
pub fn build(
    socket: &Path,
    context: &Path,
    mut spec: BuildSpec,
    stop: impl Fn(&BuildReport) -> bool,
) -> BuildReport {
    let dir = File::open(context).unwrap();
    let metadata = dir.metadata().unwrap();
    let open_dir = ClientFile {
        descriptor: dir.as_raw_fd().unsigned_abs(),
        device: metadata.dev(),
        inode: metadata.ino(),
        path: context.display().to_string(),
    };
    spec.context = Some(BuildContext { source: Some(Source::Directory(open_dir)) });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut built = BuildReport::default();
        let request = BuildRequest { request: Some(Request::Spec(spec)) };
        let mut client = connect(socket).await;
        let responses = match client.build(futures_util::stream::iter([request])).await {
            Ok(responses) => responses,
            Err(status) => return BuildReport { error: status.message().to_owned(), ..built },
        };
        let mut responses = responses.into_inner();
        while !stop(&built) {
            match responses.message().await {
                Ok(Some(progress)) => match progress.progress.unwrap() {
                    Progress::Step(step) => {
                        let _ = built.steps.insert(step.name.clone(), step.state());
                    }
                    Progress::Log(log) => built.output += &String::from_utf8_lossy(&log.data),
                    Progress::Warning(warning) => built.warnings.push(warning.rule),
                    Progress::Archive(_)
                    | Progress::CachedFiles(_)
                    | Progress::Ssh(_)
                    | Progress::Input(_) => {}
                    Progress::Done(done) => built.done = Some(done),
                },
                Ok(None) => break,
                Err(status) => {
                    built.error = status.message().to_owned();
                    break;
                }
            }
        }
        built
    })
}
