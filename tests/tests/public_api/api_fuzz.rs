//! Fuzzes the agent's local API with random messages.

#![allow(clippy::unwrap_used)]

use std::path::PathBuf;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use shoal_fuzz::{Dictionary, LOCAL_SERVICES, Schema, env_number, fuzz_services};
use shoal_proto::FILE_DESCRIPTOR_SET;
use shoal_tests::{Agent, serial_guard, skip};
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint, Uri};

/// Container fields excluded from fuzzing because they could affect the shared test host.
const HOST_AFFECTING_FIELDS: [&str; 11] = [
    "mounts",
    "privileged",
    "devices",
    "device_cgroup_rules",
    "cdi_devices",
    "pid_mode",
    "ipc_mode",
    "uts_mode",
    "cgroup_mode",
    "sysctls",
    "oom_score_adj",
];

async fn connect(socket: PathBuf) -> Channel {
    let dial = tower::service_fn(move |_: Uri| {
        let socket = socket.clone();
        async move { Ok::<_, std::io::Error>(TokioIo::new(UnixStream::connect(socket).await?)) }
    });
    Endpoint::from_static("http://agent").connect_with_connector(dial).await.unwrap()
}

#[test]
fn fuzz_agent_api() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    agent.must(&["run", "-d", "--name", "one", "busybox", "sleep", "1000"]);
    let mut schema = Schema::from_descriptors(FILE_DESCRIPTOR_SET);
    schema.exclude_fields(".shoal.v1.ContainerSpec", &HOST_AFFECTING_FIELDS);
    // A location such as "/" would create a repository on the test host.
    for message in [".shoal.v1.BackupRepository", ".shoal.v1.ClusterRepositoryRequest"] {
        schema.exclude_fields(message, &["location"]);
    }
    let mut words =
        Dictionary::new(&["busybox", "one", "bridge", "true", "data", "tcp", "missing"]);
    let seed = env_number("SHOAL_FUZZ_SEED", 1);
    let time = Duration::from_secs(env_number("SHOAL_FUZZ_SECONDS", 5));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let accepted = runtime.block_on(async {
        let callers = [("the operator", connect(agent.socket()).await)];
        fuzz_services(&schema, &LOCAL_SERVICES, &callers, &mut words, (seed, time)).await
    });
    assert!(accepted > 0, "no call was accepted");
    let panic = agent.log().lines().find(|line| line.contains("panicked")).map(str::to_owned);
    assert_eq!(panic, None, "with SHOAL_FUZZ_SEED={seed}");
    // A fuzzed call may have removed the image.
    agent.import_busybox();
    agent.must(&["run", "--rm", "--network", "none", "busybox", "true"]);
    agent.must(&["node", "ls"]);
}
