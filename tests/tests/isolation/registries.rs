//! Attacks by malicious registries and servers: memory exhaustion, credential theft and SSRF.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver};
use std::thread;

use nix::sched::{CloneFlags, setns};
use serde_json::json;

use super::fixture::Lab;

/// Serves HTTP on the node's loopback interface until the process exits. `respond` maps a request
/// head to a status and one header. Returns a channel of the received request heads.
fn serve(lab: &Lab, port: u16, respond: fn(&str) -> (u16, &'static str)) -> Receiver<String> {
    let node = File::open(lab.agent.host.namespace()).unwrap();
    let listen = move || {
        setns(node, CloneFlags::CLONE_NEWNET).unwrap();
        TcpListener::bind(("127.0.0.1", port)).unwrap()
    };
    let (listener, (tx, heads)) = (thread::spawn(listen).join().unwrap(), mpsc::channel());
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut reader = BufReader::new(&stream);
            let is_http = matches!(reader.fill_buf(), Ok([b'A'..=b'Z', ..]));
            let lines = is_http.then(|| reader.lines().map_while(Result::ok)).into_iter().flatten();
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let (status, header) = respond(&head);
            let _ = tx.send(head);
            let _ = (&stream)
                .write_all(format!("HTTP/1.0 {status} Status\r\n{header}\r\n\r\n").as_bytes());
        }
    });
    heads
}

#[test]
fn credentials_are_not_sent_to_redirect_target() {
    const CREDENTIALS: &str = "YW5uOnBhc3M=";
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let registry = serve(&lab, 6000, |head| match head.contains(CREDENTIALS) {
        false if head.contains("/closed/") => (401, "WWW-Authenticate: Basic realm=\"own\""),
        _ if head.contains("/manifests/") => (307, "Location: http://127.0.0.1:6001/kept"),
        _ => (200, "Content-Length: 0"),
    });
    let storage = serve(&lab, 6001, |_| {
        (401, "WWW-Authenticate: Bearer realm=\"http://127.0.0.1:6001/token\"")
    });
    fs::create_dir(lab.agent.docker_config()).unwrap();
    let auths = json!({"auths": {"127.0.0.1:6000": {"auth": CREDENTIALS}}});
    fs::write(lab.agent.docker_config().join("config.json"), auths.to_string()).unwrap();
    for image in ["127.0.0.1:6000/open", "127.0.0.1:6000/closed"] {
        let pulled = lab.ctl(&["image", "pull", image]);
        let received: String = storage.try_iter().collect();
        assert!(received.contains("/kept"), "{pulled:?}");
        // The target's challenge is answered, but only anonymously.
        let is_anonymous = !received.to_lowercase().contains("authorization:");
        assert!(is_anonymous && !received.contains(CREDENTIALS), "{received}");
    }
    assert!(registry.try_iter().any(|head| head.contains(CREDENTIALS)));
}

#[test]
fn layer_extended_headers_are_limited() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let layer = lab.agent.dir().join("headers.tar");
    let mut archive = tar::Builder::new(File::create(&layer).unwrap());
    for number in 0..100 {
        archive.append_pax_extensions([(&*format!("key{number}"), &[b'x'; 60_000][..])]).unwrap();
    }
    archive.append_path_with_name(lab.flag(), "file").unwrap();
    archive.finish().unwrap();
    let offered = layer.with_file_name("offered.tar");
    fs::copy(&layer, &offered).unwrap();
    let image = lab.publish("headers", &json!({}), offered);
    for args in [&["image", "pull", &image][..], &["image", "import", layer.to_str().unwrap(), "x"]]
    {
        let refused = lab.ctl(args);
        assert!(refused.stderr.contains("exceeds the 1 MiB limit"), "{refused:?}");
    }
}

/// A registry on loopback may be the attacker's own container behind a published port.
#[test]
fn dockerfile_registry_cannot_redirect_to_local_services() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let _registry = serve(&lab, 6000, |head| match head {
        _ if head.contains("/number/") => {
            (401, "WWW-Authenticate: Bearer realm=\"http://127.0.0.1:6001/token\"")
        }
        _ if head.contains("/name/") => {
            (401, "WWW-Authenticate: Bearer realm=\"http://localhost:6001/token\"")
        }
        _ if head.contains("/moved/") => (307, "Location: http://127.0.0.1:6001/kept"),
        _ => (200, "Content-Length: 0"),
    });
    let service = serve(&lab, 6001, |_| (404, "Content-Length: 0"));
    let (context, text) = lab.share(&[""]);
    let reaches_service = |image: &str| {
        fs::write(context.join("Dockerfile"), format!("FROM {image}")).unwrap();
        assert_ne!(lab.ctl(&["build", &text]).code, 0);
        service.try_iter().count() > 0
    };
    for host in ["localhost", "127.0.0.1"] {
        for repository in ["number", "name", "moved"] {
            assert!(!reaches_service(&format!("{host}:6000/{repository}")), "{host}, {repository}");
        }
    }
    let default_port_requests = serve(&lab, 80, |_| (404, "Content-Length: 0"));
    assert!(!reaches_service("localhost:80/own"));
    assert!(default_port_requests.try_iter().any(|head| head.contains("/own/manifests/")));
    fs::create_dir_all(lab.agent.docker_config()).unwrap();
    let auths = json!({"auths": {"localhost:6000": {"auth": "YW5uOnBhc3M="}}});
    fs::write(lab.agent.docker_config().join("config.json"), auths.to_string()).unwrap();
    assert!(reaches_service("localhost:6000/name"));
}
