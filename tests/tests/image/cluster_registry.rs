//! Tests the built-in cluster registry with nodes, authorized external clients and unauthorized
//! clients.

#![allow(clippy::unwrap_used)]

use std::fs;

use serde_json::{Value, json};
use shoal_tests::{Agent, Switch, TestCluster, serial_guard, skip, until};

const ADDRESS: &str = "127.0.0.1:5443";

/// Starts an agent with an exposed registry and the users `ann` (push and pull) and `guest` (pull
/// only).
pub(crate) fn start_with_registry() -> Agent {
    let mut agent = Agent::prepare();
    agent.set_flags(&["--registry", ADDRESS]);
    agent.restart();
    agent.must(&["registry", "user", "add", "ann", "-p", "pass"]);
    agent.must(&["registry", "user", "add", "guest", "-p", "look", "--pull-only"]);
    agent
}

/// Sends an HTTP request and returns the status, lowercased headers and body.
pub(crate) fn request(
    agent: &Agent,
    user: &str,
    method: &str,
    path: &str,
    more: &[&str],
) -> (u16, String, String) {
    let url =
        if path.starts_with("http") { path.to_owned() } else { format!("https://{ADDRESS}{path}") };
    let mut args = vec!["-sSk", "-i", "-m", "20", "-X", method];
    if !user.is_empty() {
        args.extend(["-u", user]);
    }
    if method == "HEAD" {
        args.push("-I");
    }
    args.extend(more);
    args.push(&url);
    let text = agent.host.run("curl", &args);
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    (status.unwrap_or(0), head.to_lowercase(), body.to_owned())
}

fn header(head: &str, name: &str) -> String {
    let line = head.lines().find_map(|line| line.strip_prefix(&format!("{name}: ")));
    line.unwrap_or_default().to_owned()
}

fn digest(agent: &Agent, text: &str) -> String {
    let file = agent.file("content", text);
    let sum = agent.host.run("sha256sum", &[&file]);
    format!("sha256:{}", sum.split(' ').next().unwrap())
}

/// Counts the registry blobs stored on a node.
fn blob_count(agent: &Agent) -> usize {
    let dir = agent.dir().join("data/images/registry/sha256");
    fs::read_dir(dir).map_or(0, Iterator::count)
}

#[test]
fn pushed_image_reaches_all_nodes_and_survives_manager_loss() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(3, 1);
    let first = &cluster.managers[0];
    first.must(&["tag", "busybox", "cluster/team/tools:1"]);
    assert_eq!(first.must(&["push", "cluster/team/tools:1"]), "cluster/team/tools:1\n");
    let listed = first.must(&["registry", "ls", "team/tools", "-q"]);
    assert_eq!(listed, "cluster/team/tools:1\n");
    assert_eq!(blob_count(first), 2, "expected one layer and one config blob");

    let worker = &cluster.workers[0];
    let hello = ["run", "--rm", "cluster/team/tools:1", "echo", "hello"];
    assert_eq!(worker.must(&hello), "hello\n");
    worker.must(&["tag", "cluster/team/tools:1", "cluster/team/tools:2"]);
    let refused = worker.ctl(&["push", "cluster/team/tools:2"]);
    assert_eq!(refused.code, 1, "a worker must not be able to push: {refused:#?}");
    let socket = worker.dir().join("run/registry.sock").display().to_string();
    for (path, status) in
        [("_catalog", 401), ("team/tools/tags/list", 401), ("team/tools/manifests/1", 200)]
    {
        let url = format!("http://registry/v2/{path}");
        let got = request(worker, "", "GET", &url, &["--unix-socket", &socket]).0;
        assert_eq!(got, status, "a worker may pull by name but not list: {path}");
    }

    let grpc = ["--unix-socket", &socket, "-H", "content-type: application/grpc", "-d", ""];
    for path in ["shoal.v1.NodeCa/IssueCertificate", "shoal.v1.Dispatcher/Session"] {
        let (status, head, _) =
            request(worker, "x:x", "POST", &format!("http://registry/{path}"), &grpc);
        assert!(
            status == 404 && !head.contains("grpc"),
            "gRPC requests must not be forwarded: {head}"
        );
    }

    let everywhere =
        first.must(&["image", "ls", "--all-nodes", "cluster/team/tools", "--format", "{{.Tag}}"]);
    let mut everywhere: Vec<&str> = everywhere.lines().collect();
    everywhere.sort_unstable();
    assert_eq!(
        everywhere,
        ["1", "1", "2"],
        "expected one tag on the manager and two on the worker"
    );
    first.must(&["image", "prune", "--all-nodes", "-a", "-f", "--filter", "until=10000h"]);
    let table = first.must(&["system", "df", "--all-nodes", "--format", "{{.Type}}"]);
    assert_eq!(table.matches("Build Cache\n").count(), 4, "expected one row per node: {table}");
    first.must(&["system", "prune", "--all-nodes", "-f"]);
    let refused = worker.ctl(&["image", "ls", "--all-nodes"]);
    assert!(refused.code == 1 && refused.stderr.contains("is a worker"), "{refused:#?}");

    for manager in &cluster.managers[1..] {
        until(
            "the blobs are replicated to the other managers",
            || blob_count(manager),
            |count| *count == 2,
        );
    }
    cluster.managers[0].kill("-9");
    let second = &cluster.managers[1];
    until("a new leader is elected", || second.ctl(&["registry", "ls"]).code, |code| *code == 0);
    assert_eq!(second.must(&hello), "hello\n");
    second.must(&["tag", "cluster/team/tools:1", "cluster/other:1"]);
    second.must(&["push", "cluster/other:1"]);
    assert_eq!(second.must(&["registry", "ls", "-q"]).lines().count(), 2);
    cluster.managers[0].restart();
}

#[test]
fn authorized_external_cluster_can_push_and_pull() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let switch = Switch::new();
    let host = switch.host(1);
    let address = format!("{}:5443", host.address());
    let mut home = Agent::on(host, &["--registry", &address]);
    home.restart();
    let mut other = Agent::on(switch.host(2), &[]);
    let root = other.file("ca.crt", &home.must(&["cluster", "ca"]));
    other.write_config(&format!("[registries.\"{address}\"]\nca = \"{root}\"\n"));
    other.restart();
    other.import_hello();
    let image = format!("{address}/hello:1");
    other.must(&["tag", "shoal-hello", &image]);
    let anonymous = other.ctl(&["push", &image]);
    assert!(anonymous.code == 1 && anonymous.stderr.contains("ctl login"), "{anonymous:#?}");

    home.must(&["registry", "user", "add", "ann", "-p", "pass", "--pull-only"]);
    assert_eq!(other.ctl(&["login", "-u", "ann", "-p", "wrong", &address]).code, 1);
    other.must(&["login", "-u", "ann", "-p", "pass", &address]);
    let guest = other.ctl(&["push", &image]);
    assert!(guest.code == 1 && guest.stderr.contains("cannot push"), "{guest:#?}");
    home.must(&["registry", "user", "add", "ann", "-p", "pass"]);
    other.must(&["push", &image]);
    other.must(&["image", "rm", &image]);
    other.must(&["image", "rm", "shoal-hello"]);
    other.must(&["pull", &image]);

    let file = home.file("app.yml", "services:\n  web:\n    image: cluster/hello:1\n");
    home.must(&["stack", "deploy", "-f", &file, "app"]);
    assert_eq!(home.running("app").len(), 1);
    // Removing the tag is safe because the service references the image by digest.
    home.must(&["registry", "rm", "cluster/hello:1"]);
    assert_eq!(home.must(&["registry", "prune", "-f"]), "");
    home.must(&["stack", "rm", "app"]);
    let pruned = home.must(&["registry", "prune", "-f"]);
    assert!(pruned.starts_with("Deleted: cluster/hello@sha256:"), "{pruned}");
    home.must(&["registry", "user", "rm", "ann"]);
    assert_eq!(other.ctl(&["pull", &image]).code, 1);
}

#[test]
fn partial_upload_is_invisible_and_resumable() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start_with_registry();
    let ann =
        |method: &str, path: &str, more: &[&str]| request(&agent, "ann:pass", method, path, more);
    let config = digest(&agent, "{}");
    let blob = format!("/v2/app/blobs/{config}");

    // Upload in two chunks and send one of them twice.
    let (status, head, _) = ann("POST", "/v2/app/blobs/uploads/", &["-d", ""]);
    assert_eq!(status, 202, "{head}");
    let location = header(&head, "location");
    let part = |range: &str, data: &str| {
        let range = format!("Content-Range: {range}");
        ann("PATCH", &location, &["-H", &range, "--data-binary", data])
    };
    assert_eq!(part("0-0", "{").0, 202);
    assert_eq!(ann("HEAD", &blob, &[]).0, 404, "an incomplete blob should not be visible");
    let again = part("0-0", "{");
    assert_eq!((again.0, header(&again.1, "range")), (416, "0-0".to_owned()));
    assert_eq!(part("1-1", "}").0, 202);
    let status = ann("GET", &location, &[]);
    assert_eq!((status.0, header(&status.1, "range")), (204, "0-1".to_owned()));
    let end = |digest: &str| format!("{location}?digest={digest}");
    assert_eq!(ann("PUT", &end(&config), &["-d", ""]).0, 201);
    assert_eq!(ann("HEAD", &blob, &[]).0, 200);
    assert_eq!(ann("GET", &blob, &["-r", "1-1"]).2, "}");
    assert_eq!(
        ann("PUT", &end(&config), &["-d", ""]).0,
        404,
        "the upload session should be closed"
    );

    // Content that does not match its digest is rejected.
    let other = digest(&agent, "something else");
    let wrong = format!("/v2/app/blobs/uploads/?digest={other}");
    assert_eq!(ann("POST", &wrong, &["--data-binary", "else"]).0, 400);
    assert_eq!(ann("HEAD", &format!("/v2/app/blobs/{other}"), &[]).0, 404);

    let oci = "application/vnd.oci.image.manifest.v1+json";
    let manifest = |layer: &str, subject: Option<&str>| {
        let blob = |digest: &str| json!({"mediaType": "text/plain", "digest": digest, "size": 2});
        let mut manifest = json!({"schemaVersion": 2, "mediaType": oci, "config": blob(&config),
            "layers": [blob(layer)]});
        if let Some(subject) = subject {
            manifest["subject"] = blob(subject);
        }
        manifest.to_string()
    };
    let kind = format!("Content-Type: {oci}");
    let put = |tag: &str, text: &str| {
        ann("PUT", &format!("/v2/app/manifests/{tag}"), &["-H", &kind, "--data-binary", text])
    };
    assert_eq!(
        put("1", &manifest(&other, None)).0,
        404,
        "a manifest with a missing layer should be rejected"
    );
    assert_eq!(ann("GET", "/v2/app/tags/list", &[]).0, 404);
    let whole = manifest(&config, None);
    assert_eq!(put("1", &whole).0, 201);
    assert_eq!(put("2", &whole).0, 201);
    assert_eq!(ann("GET", "/v2/app/manifests/1", &[]).2, whole);
    let (_, head, list) = ann("GET", "/v2/app/tags/list?n=1", &[]);
    assert_eq!(serde_json::from_str::<Value>(&list).unwrap()["tags"], json!(["1"]));
    assert!(header(&head, "link").contains("last=1"), "{head}");

    // The referrers API finds a signature by its subject. Deleting the subject removes its tags but
    // keeps the signature.
    let signed = digest(&agent, &whole);
    let (status, head, _) = put("sig", &manifest(&config, Some(&signed)));
    assert_eq!((status, header(&head, "oci-subject")), (201, signed.clone()));
    let referrers = ann("GET", &format!("/v2/app/referrers/{signed}"), &[]).2;
    let referrers: Value = serde_json::from_str(&referrers).unwrap();
    assert_eq!(referrers["manifests"][0]["artifactType"], "text/plain", "{referrers}");
    assert_eq!(ann("DELETE", &format!("/v2/app/manifests/{signed}"), &[]).0, 202);
    assert_eq!(ann("GET", "/v2/app/manifests/2", &[]).0, 404);
    assert_eq!(ann("GET", "/v2/app/manifests/sig", &[]).0, 200);
}

#[test]
fn rejects_unauthorized_clients() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start_with_registry();
    agent.import_busybox();
    agent.must(&["tag", "busybox", "cluster/hello:1"]);
    agent.must(&["push", "cluster/hello:1"]);
    let manifest = "/v2/hello/manifests/1";
    for (user, allowed) in [("", 401), ("ann:wrong", 401), ("eve:pass", 401), ("guest:look", 200)] {
        assert_eq!(request(&agent, user, "GET", manifest, &[]).0, allowed, "{user}");
    }
    assert_eq!(request(&agent, "", "GET", "/v2/", &[]).0, 401);
    // Forge the headers that nodes use internally.
    for claim in ["shoal-registry-here: 1", "shoal-registry-from: 127.0.0.1"] {
        assert_eq!(request(&agent, "", "GET", manifest, &["-H", claim]).0, 401);
    }
    for (method, path) in [("POST", "/v2/hello/blobs/uploads/"), ("DELETE", manifest)] {
        assert_eq!(request(&agent, "guest:look", method, path, &["-d", ""]).0, 403);
        assert_eq!(request(&agent, "", method, path, &["-d", ""]).0, 401);
    }
    // A local image that was never pushed is not served, even by digest.
    let archive = agent.dir().join("busybox.tar").display().to_string();
    agent.must(&["import", &archive, "busybox", "-c", "ENV A=b"]);
    let text = agent.must(&["image", "inspect", "busybox"]);
    let id = serde_json::from_str::<Value>(&text).unwrap()[0]["Id"].as_str().unwrap().to_owned();
    assert_eq!(request(&agent, "ann:pass", "HEAD", &format!("/v2/hello/blobs/{id}"), &[]).0, 404);
    let mount = format!("/v2/hello/blobs/uploads/?mount={id}&from=busybox");
    assert_eq!(
        request(&agent, "ann:pass", "POST", &mount, &["-d", ""]).0,
        202,
        "the cross-repository mount should fall back to an upload"
    );
}
