use serde_json::json;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{HttpRoute, PayloadKind, ReplicatedMode, Semantics, ServiceMode};

use super::*;
use crate::api_json::service_spec;
use crate::mapping::service;
use crate::request::RequestError;

const LATEST: ApiVersion = (1, 51);

/// Returns a spec with settings that Docker's API lacks.
fn native() -> ServiceSpec {
    let mount = |name: &str| Mount {
        source: name.into(),
        target: format!("/{name}"),
        disposable: true,
        subpath: "part".into(),
        ..Default::default()
    };
    let payload = |kind: PayloadKind, env: &str| PayloadReference {
        kind: kind.into(),
        name: "p".into(),
        env: env.into(),
        ..Default::default()
    };
    let container = ContainerSpec {
        image: "docker.io/library/web".into(),
        set_command: true,
        privileged: true,
        no_new_privileges: true,
        env: vec!["B=1".into(), "A=2".into()],
        security: vec!["apparmor=own".into(), "seccomp={}".into()],
        mounts: vec![mount("b"), mount("a")],
        payloads: vec![
            payload(PayloadKind::Files, ""),
            payload(PayloadKind::Config, "X"),
            payload(PayloadKind::Config, "Y"),
            payload(PayloadKind::Secret, ""),
        ],
        ..Default::default()
    };
    let network = NetworkAttachmentSpec {
        network_id: "n".into(),
        address: "10.0.0.9".into(),
        ..Default::default()
    };
    let port = |published_port, extra_ports| PortSpec {
        published_port,
        target_port: published_port,
        extra_ports,
        host_ip: "127.0.0.1".into(),
        ..Default::default()
    };
    ServiceSpec {
        name: "web".into(),
        mode: Some(ServiceMode { mode: Some(Mode::Replicated(ReplicatedMode { replicas: 1 })) }),
        ports: vec![port(90, 0), port(70, 4)],
        routes: vec![HttpRoute::default()],
        task: Some(TaskSpec {
            container: Some(container),
            networks: vec![network],
            semantics: Semantics::Compose.into(),
            fenced: true,
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn edited(version: ApiVersion, edit: impl FnOnce(&mut Value)) -> ServiceSpec {
    let mut json = service_spec(&native(), false);
    edit(&mut json);
    apply(&native(), service::parse(&json).unwrap(), version, is_sent_back(&json)).unwrap()
}

#[test]
fn normalization_by_the_client_changes_nothing() {
    let merged = edited(LATEST, |json| {
        json["UpdateConfig"] = Value::Null;
        json["EndpointSpec"]["Ports"].as_array_mut().unwrap().reverse();
        json["TaskTemplate"]["Placement"]["Platforms"] = json!([{ "OS": "linux" }]);
        let container = &mut json["TaskTemplate"]["ContainerSpec"];
        container["Image"] = json!("web:latest");
        container["Healthcheck"] = json!({});
        for list in ["Env", "Mounts"] {
            container[list].as_array_mut().unwrap().reverse();
        }
    });
    assert_eq!(merged, native());
}

#[test]
fn inserted_defaults_that_are_sent_back_change_nothing() {
    assert_eq!(edited(LATEST, |json| *json = service_spec(&native(), true)), native());
}

#[test]
fn explicit_defaults_can_be_read_back() {
    let merged = edited(LATEST, |json| {
        json["TaskTemplate"]["Runtime"] = Value::Null;
        json["UpdateConfig"] = json!({ "Parallelism": 1, "Monitor": 5_000_000_000_u64 });
        json["TaskTemplate"]["RestartPolicy"] = json!({ "Condition": "any" });
    });
    let shown = service_spec(&merged, false);
    assert_eq!(shown["UpdateConfig"]["Monitor"], 5_000_000_000_u64);
    assert_eq!(shown["TaskTemplate"]["RestartPolicy"]["Condition"], "any");
}

#[test]
fn old_client_cannot_drop_fields_that_it_does_not_know() {
    let forget = |json: &mut Value| {
        clear(json, "TaskTemplate.ContainerSpec.Mounts.VolumeOptions.Subpath");
        clear(json, "TaskTemplate.ContainerSpec.Privileges");
    };
    assert_eq!(edited((1, 41), forget), native());
    let container = edited(LATEST, forget).task.unwrap().container.unwrap();
    assert!(container.mounts[0].subpath.is_empty() && container.security == ["apparmor=own"]);
}

#[test]
fn edited_elements_keep_their_native_settings() {
    let merged = edited(LATEST, |json| {
        json["EndpointSpec"]["Ports"][0]["PublishedPort"] = json!(91);
        json["TaskTemplate"]["Networks"][0]["Aliases"] = json!(["alias"]);
        let mounts = &mut json["TaskTemplate"]["ContainerSpec"]["Mounts"];
        mounts[0]["ReadOnly"] = json!(true);
        mounts[1]["Source"] = json!("other");
    });
    let mut expected = native();
    expected.ports[0].published_port = 91;
    let task = expected.task.as_mut().unwrap();
    task.networks[0].aliases.push("alias".into());
    let mounts = &mut task.container.as_mut().unwrap().mounts;
    (mounts[0].read_only, mounts[1].disposable, mounts[1].source) = (true, false, "other".into());
    assert_eq!(merged, expected);
}

/// Fails if the parser, the view and the merge do not cover the same fields.
#[test]
fn every_field_can_be_read_back_set_and_cleared() {
    let parse = |json: &str| service::parse(&serde_json::from_str(json).unwrap()).unwrap();
    let (full, empty) = (parse(include_str!("../../full_service.json")), parse("{}"));
    assert_eq!(parse(&service::show(&full).to_json_text()), full);
    let advice = "list every mapped field in `mergeable!`";
    assert_eq!(apply(&empty, full.clone(), LATEST, false).unwrap(), full, "{advice}");
    assert_eq!(apply(&full, empty.clone(), LATEST, false).unwrap(), empty);
}

#[test]
fn unsupported_isolation_and_data_settings_are_refused() {
    for container in [
        json!({ "Isolation": "hyperv" }),
        json!({ "Mounts": [{ "Type": "cluster", "Target": "/a" }] }),
        json!({ "Mounts": [{ "Type": "volume", "Target": "/a", "VolumeOptions": { "DriverConfig": { "Name": "x" } } }] }),
    ] {
        let document = json!({ "TaskTemplate": { "ContainerSpec": container } });
        let error = service::parse(&document).unwrap_err();
        assert!(matches!(error, RequestError::Unsupported { .. }), "{container}: {error}");
    }
}
