//! The calls behind `ctl migrate`: copying directories into volumes, and opening a closed stack.

use std::fs;
use std::os::unix::fs::chown;
use std::path::Path;

use futures_util::stream;
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1;
use shoal_rpc::client::Client;
use shoal_tests::{Agent, api_client, skip, until};
use tokio::sync::mpsc;

const PROJECT: &str = r#"
services:
  web:
    image: busybox
    command: httpd -f -p 8000 -h /www
    stop_signal: SIGKILL
    ports:
      - {published: 8081, target: 8000, mode: ingress}
      - {published: 8082, target: 8000, mode: host}
    x-shoal-ingress: [{host: app.test, port: 8000, tls: none}]
    volumes: ["data:/www/named", /www/anonymous]
volumes:
  data:
"#;

/// Copies `source`, and changes it before the last pass without changing a size or an mtime.
async fn sync(client: &mut Client, source: &Path, request: v1::SyncVolumeRequest) {
    let (file, deleted) = (source.join("file"), source.join("deleted"));
    fs::create_dir(source).unwrap();
    chown(source, Some(70), Some(71)).unwrap();
    [&file, &deleted].iter().for_each(|path| fs::write(path, "old").unwrap());
    let (sender, mut queued) = mpsc::unbounded_channel();
    sender.send(v1::SyncVolumeRequest { source: source.display().to_string(), ..request }).unwrap();
    let requests = stream::poll_fn(move |context| queued.poll_recv(context));
    let mut responses = client.volumes.sync_volume(requests).await.unwrap().into_inner();
    let name = responses.message().await.unwrap().unwrap().name;
    client
        .volumes
        .inspect_volume(v1::VolumeRequest { name, ..Default::default() })
        .await
        .unwrap_err();

    let modified = file.metadata().unwrap().modified().unwrap();
    fs::write(&file, "new").unwrap();
    fs::File::open(&file).unwrap().set_modified(modified).unwrap();
    fs::remove_file(deleted).unwrap();
    sender.send(v1::SyncVolumeRequest { last: true, ..Default::default() }).unwrap();
    responses.message().await.unwrap().unwrap();
    assert_eq!(responses.message().await.unwrap(), None);
}

/// Returns the answers of the route and both ports, to a remote and to a local client.
fn answers(agent: &Agent) -> Vec<String> {
    let host = &agent.host;
    let clients =
        [(host.command_outside("curl"), host.address()), (host.command("curl"), "127.0.0.1")];
    let answers = clients.map(|(mut curl, address)| {
        curl.args(["-fs", "-m", "5", "-H", "Host: app.test"]);
        shoal_tests::Output::of(curl.arg(format!("http://{address}:{{80,8081,8082}}/named/file")))
            .stdout
    });
    answers.into()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stack_starts_closed_on_copied_volumes_and_opens_without_a_restart() {
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let (mut client, stack) = (api_client::connect(&agent).await, || "app".to_owned());
    // An earlier attempt provides the spec, and has used the volume's name.
    let deploy = ["stack", "deploy", "-d", "-f", &agent.file("compose.yml", PROJECT), "app"];
    agent.must(&deploy);
    let running = || until("the task runs", || agent.running("app"), |tasks| tasks.len() == 1);
    running();
    let found = client.stacks.get_stack(v1::GetStackRequest { stack: stack() }).await.unwrap();
    let spec = found.into_inner().stack.unwrap().spec;
    let node_id = api_client::list(&agent, v1::ListNodesRequest::default()).remove(0).id;
    agent.must(&["stack", "rm", "app"]);
    let name = || "app_data".to_owned();
    client
        .volumes
        .remove_volume(v1::VolumeRequest { name: name(), ..Default::default() })
        .await
        .unwrap();

    let named = v1::SyncVolumeRequest { name: name(), ..Default::default() };
    sync(&mut client, &agent.dir().join("named"), named).await;
    let slot =
        v1::SlotMount { service: "app_web".into(), slot: 1, target: "/www/anonymous/".into() };
    let labels = [(STACK_LABEL.to_owned(), stack())].into();
    let anonymous = v1::SyncVolumeRequest { slot: Some(slot), labels, ..Default::default() };
    sync(&mut client, &agent.dir().join("anonymous"), anonymous).await;
    let cutover = Some(v1::StackCutover { node_id });
    let request = v1::DeployStackRequest { spec, cutover, ..Default::default() };
    client.control.deploy_stack(request).await.unwrap();
    let tasks = running();
    let script = "wget -qO- web:8000/named/file && cat /www/*/* && stat -c %u:%g /www/anonymous";
    let read = || agent.ctl(&["exec", "app_web", "sh", "-c", script]).stdout;
    until("the task serves its stack", read, |text| text == "newnewnew70:71\n");
    assert_eq!(answers(&agent), ["", ""]);
    assert!(agent.must(&["stack", "ls"]).contains("ports closed"));
    assert!(agent.ctl(&deploy).stderr.contains("ctl migrate app"));

    client.stacks.open_stack(v1::OpenStackRequest { stack: stack() }).await.unwrap();
    until("the stack is open", || answers(&agent), |all| *all == ["newnewnew"; 2]);
    assert_eq!(running(), tasks);

    agent.must(&["service", "update", "-d", "--force", "app_web"]);
    until("the task is replaced", running, |new| *new != tasks);
    until("the new task has the data", read, |text| text == "newnewnew70:71\n");
}
