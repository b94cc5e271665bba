//! Which panics fail a call, and which abort the process. Each case runs in a child process with the
//! panic hook of the programs.

use std::future::{Ready, pending, ready};
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, stream};
use http::Request;
use http_body_util::{BodyExt as _, StreamBody};
use shoal_proto::panic_scope::abort_outside_calls;
use shoal_proto::v1::ListVolumesRequest;
use shoal_proto::v1::volumes_client::VolumesClient;
use shoal_spawn::sync::Modify as _;

use super::*;
use crate::client::Transport;

const CASE_VARIABLE: &str = "SHOAL_TEST_PANIC_CASE";
const SIGABRT: i32 = 6;

#[derive(Debug, PartialEq)]
enum Outcome {
    CallFails,
    ProcessAborts,
}

type Case = (&'static str, Outcome, fn() -> BoxFuture<'static, ()>);

fn bug<T>() -> T {
    panic!("a bug")
}

fn assert_reports_panic(status: &Status) {
    assert_eq!((status.code(), status.message()), (tonic::Code::Internal, &*Panicked.to_string()));
}

/// Makes a gRPC call, and expects it to fail because of a panic.
async fn call(transport: Transport) {
    let listed = VolumesClient::new(transport).list_volumes(ListVolumesRequest::default()).await;
    assert_reports_panic(&listed.unwrap_err());
}

/// Makes a gRPC call whose handler runs `work`.
fn in_handler<F>(work: fn() -> F) -> BoxFuture<'static, ()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let handler = move |_| work().map(|()| Ok(Response::new(Body::empty())));
    call(Transport::from_fn(handler)).boxed()
}

fn broken_body() -> Response<Body> {
    let frames = stream::poll_fn(|_| bug::<Poll<Option<Result<Frame<Bytes>, Status>>>>());
    Response::new(Body::new(StreamBody::new(frames)))
}

async fn plain_http_fails() {
    let handler = Transport::from_fn(|_| async { bug() });
    let response = handler.send(Request::new(Body::empty())).await;
    assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);

    let handler = Transport::from_fn(|_| ready(Ok(broken_body())));
    let response = handler.send(Request::new(Body::empty())).await;
    assert_reports_panic(&response.into_body().collect().await.unwrap_err());
}

/// Stands for a panic in the client's libraries, with no handler around it.
async fn call_to_peer_fails() {
    let peer = tower::service_fn(|_: Request<Body>| ready(Ok::<_, Status>(broken_body())));
    let listed = VolumesClient::new(peer).list_volumes(ListVolumesRequest::default()).await;
    assert_reports_panic(&listed.unwrap_err());
}

fn cases_that_fail_the_call() -> Vec<Case> {
    use Outcome::CallFails;

    vec![
        ("handler", CallFails, || in_handler(|| async { bug() })),
        ("start of a handler", CallFails, || in_handler(bug::<Ready<()>>)),
        ("response body", CallFails, || {
            call(Transport::from_fn(|_| ready(Ok(broken_body())))).boxed()
        }),
        ("plain HTTP", CallFails, || plain_http_fails().boxed()),
        ("call to a peer", CallFails, || call_to_peer_fails().boxed()),
        ("awaited blocking work", CallFails, || {
            in_handler(|| shoal_spawn::blocking(bug::<()>).map(drop))
        }),
        ("after a complete change", CallFails, || {
            in_handler(|| async {
                *shoal_lock::Mutex::new(0).lock() += 1;
                bug()
            })
        }),
        ("reader", CallFails, || {
            in_handler(|| async {
                let lock = shoal_lock::RwLock::new(0);
                let _reader = lock.read();
                bug()
            })
        }),
        ("call by the holder of a lock", CallFails, || {
            let holder = async {
                let lock = shoal_spawn::sync::Mutex::new(0);
                let _guard = lock.lock().await;
                call_to_peer_fails().await;
            };
            holder.boxed()
        }),
    ]
}

fn cases_that_abort() -> Vec<Case> {
    use Outcome::ProcessAborts;

    vec![
        ("loop", ProcessAborts, || tokio::spawn(async { bug::<()>() }).map(drop).boxed()),
        ("loop after a failed call", ProcessAborts, || {
            call_to_peer_fails().map(|()| bug()).boxed()
        }),
        ("blocking work of a loop", ProcessAborts, || {
            shoal_spawn::blocking(bug::<()>).map(drop).boxed()
        }),
        ("task that a handler starts", ProcessAborts, || {
            in_handler(|| shoal_spawn::task(async { bug::<()>() }).map(drop))
        }),
        ("thread that a handler starts", ProcessAborts, || {
            in_handler(|| async { drop(std::thread::spawn(bug::<()>).join()) })
        }),
        ("detached blocking work", ProcessAborts, || {
            in_handler(|| async {
                drop(shoal_spawn::blocking(bug::<()>));
                pending().await
            })
        }),
        ("mutex", ProcessAborts, || {
            in_handler(|| async {
                let lock = shoal_lock::Mutex::new(0);
                let _guard = lock.lock();
                bug()
            })
        }),
        ("writer", ProcessAborts, || {
            in_handler(|| async {
                let lock = shoal_lock::RwLock::new(0);
                let _writer = lock.write();
                bug()
            })
        }),
        ("blocking work under an async mutex", ProcessAborts, || {
            in_handler(|| async {
                let lock = shoal_spawn::sync::Mutex::new(0);
                let _guard = lock.lock().await;
                drop(shoal_spawn::blocking(bug::<()>).await);
            })
        }),
        ("watch channel", ProcessAborts, || {
            in_handler(|| async { tokio::sync::watch::Sender::new(0).modify(|_| bug()) })
        }),
    ]
}

#[tokio::test]
async fn a_panic_fails_its_call_or_aborts_the_process() {
    let cases = cases_that_fail_the_call().into_iter().chain(cases_that_abort());
    let selected = std::env::var(CASE_VARIABLE).ok();

    for (name, expected, run) in cases {
        match &selected {
            None => assert_eq!(outcome_in_child(name), expected, "{name}"),
            Some(selected) if selected == name => {
                abort_outside_calls();
                run().await;
            }
            Some(_) => {}
        }
    }
}

fn outcome_in_child(case: &str) -> Outcome {
    // The shell keeps an abort from leaving a core file.
    let output = Command::new("sh")
        .args(["-c", r#"ulimit -c 0; exec "$0" "$@""#])
        .arg(std::env::current_exe().unwrap())
        .args(["a_panic_fails_its_call_or_aborts_the_process", "--nocapture"])
        .env(CASE_VARIABLE, case)
        .env_remove("RUST_BACKTRACE")
        .output()
        .unwrap();

    // A failed assertion in the child aborts too, and must not pass for the expected abort.
    let stderr = String::from_utf8_lossy(&output.stderr);
    let has_only_the_bug =
        stderr.contains("a bug") && !stderr.contains("assertion") && !stderr.contains("unwrap_err");
    assert!(has_only_the_bug, "{case}: {stderr}");

    match (output.status.success(), output.status.signal()) {
        (true, _) => Outcome::CallFails,
        (_, Some(SIGABRT)) => Outcome::ProcessAborts,
        _ => panic!("{case}: {output:?}"),
    }
}

/// Cargo always builds tests with `panic = "unwind"`, which is also its default.
#[test]
fn every_profile_has_the_panic_setting_of_the_tests() {
    let manifest = include_str!("../../../../Cargo.toml");
    assert_eq!(manifest.lines().find(|line| line.trim_start().starts_with("panic")), None);
}
