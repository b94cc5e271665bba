//! Paging, filters and the meaning of omitted fields.

use shoal_proto::StatusExt;
use shoal_proto::v1::control_client::ControlClient;
use shoal_proto::v1::{self, ListTasksRequest, TaskState};
use shoal_rpc::client::Client;
use shoal_tests::api_client::{connect, create_pending_service};
use shoal_tests::{Agent, serial_guard, skip, until};

#[test]
fn listings_are_paged_and_omitted_fields_are_safe() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client = connect(&agent).await;
        create_pending_service(&client, "big", 50, 100_000).await;
        check_defaults(&agent, &mut client).await;
        check_listings(&agent, &client).await;
    });
}

async fn check_defaults(agent: &Agent, client: &mut Client) {
    let control = &mut client.control;
    let args = ["sh", "-c", "echo hello; sleep 1000"].map(str::to_owned).to_vec();
    let container = v1::ContainerSpec { image: "busybox".into(), args, ..Default::default() };
    let task = v1::TaskSpec { container: Some(container), ..Default::default() };
    let spec = v1::ServiceSpec { name: "web".into(), task: Some(task), ..Default::default() };
    let request = v1::CreateServiceRequest { spec: Some(spec), ..Default::default() };
    control.create_service(request).await.unwrap();
    until(
        "output",
        || agent.ctl(&["service", "logs", "web"]),
        |logs| logs.stdout.contains("hello"),
    );
    let request = v1::LogsRequest { service: "web".into(), ..Default::default() };
    let mut logs = control.logs(request).await.unwrap().into_inner();
    assert_eq!(logs.message().await.unwrap().unwrap().line, b"hello");

    let request = v1::ScaleServiceRequest { service: "big".into(), ..Default::default() };
    assert_eq!(control.scale_service(request).await.unwrap_err().field().unwrap(), "replicas");
    let service = control.get_service(v1::GetServiceRequest { service: "big".into() }).await;
    let mut spec = service.unwrap().into_inner().service.unwrap().spec.unwrap();
    let mode = spec.mode.take();
    let request =
        v1::UpdateServiceRequest { service: "big".into(), spec: Some(spec), ..Default::default() };
    let updated = control.update_service(request).await.unwrap().into_inner().service.unwrap();
    assert_eq!(updated.spec.unwrap().mode, mode);
    let request = v1::RemovePayloadRequest { payload: "key".into(), ..Default::default() };
    assert_eq!(control.remove_payload(request).await.unwrap_err().field().unwrap(), "kind");
}

async fn check_listings(agent: &Agent, client: &Client) {
    let count = || agent.must(&["service", "ps", "-q", "big"]).lines().count();
    until("all pages in ctl", count, |count| *count == 50);
    // This client has the default limit of 4 MiB.
    let mut plain = ControlClient::new(client.transport());
    let all = ListTasksRequest::default;
    assert_ne!(plain.list_tasks(all()).await.unwrap().into_inner().next_page_token, "");
    let invalid = plain.list_tasks(ListTasksRequest { page_token: "2".into(), ..all() }).await;
    assert_eq!(invalid.unwrap_err().field().unwrap(), "page_token");

    let tasks =
        client.list(ListTasksRequest { page_size: 7, omit_specs: true, ..all() }).await.unwrap();
    assert!(tasks.iter().map(|task| task.slot).eq((1..=50).chain([1])), "{tasks:?}");
    assert!(tasks.iter().all(|task| task.spec.is_none()));
    let waiting = vec![TaskState::New.into(), TaskState::Pending.into()];
    for (request, expected) in [
        (ListTasksRequest { states: waiting, ..all() }, 50),
        (ListTasksRequest { desired_states: vec![TaskState::Shutdown.into()], ..all() }, 0),
        (ListTasksRequest { labels: vec!["tier=pending".into()], ..all() }, 50),
        (ListTasksRequest { labels: vec!["tier".into(), "team".into()], ..all() }, 0),
        (ListTasksRequest { name_prefix: "w".into(), ..all() }, 1),
    ] {
        assert_eq!(client.list(request.clone()).await.unwrap().len(), expected, "{request:?}");
    }
}
