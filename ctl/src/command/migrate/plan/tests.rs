use std::io::ErrorKind;

use serde_json::json;
use shoal_compose::{LoadOptions, SourceFile};
use shoal_proto::v1::service_mode::Mode;

use super::*;
use crate::command::migrate::volumes::PROJECT_LABEL;

const DB: &str = "services: {db: {image: app, volumes: ['data:/data']}}\nvolumes: {data: {}}\n";

fn container(service: &str, number: u32, is_running: bool) -> Container {
    Container(json!({
        "Id": format!("{service}{number}"),
        "Name": format!("/shop-{service}-{number}"),
        "Image": "sha256:1",
        "State": { "Running": is_running },
        "HostConfig": { "RestartPolicy": { "Name": "no" } },
        "Config": { "Image": "app", "Labels": {
            "com.docker.compose.service": service,
            "com.docker.compose.container-number": number.to_string(),
        } },
    }))
}

fn mounting(mut container: Container, volume: &str) -> Container {
    container.0["Mounts"] =
        json!([{ "Type": "volume", "Name": volume, "Destination": "/data", "RW": true }]);
    container
}

fn facts(own: Vec<Container>) -> Facts {
    let volumes = own.iter().flat_map(|container| container.mounts()).map(|mount| {
        json!({ "Name": mount.source, "Driver": "local", "Mountpoint": format!("/v/{}", mount.source) })
    });
    Facts {
        volumes: volumes.collect(),
        images: [("sha256:1".to_owned(), json!({}))].into(),
        changes: own.iter().map(|container| (container.id().to_owned(), Value::Null)).collect(),
        own,
        ..Facts::default()
    }
}

fn database() -> Facts {
    facts(vec![mounting(container("db", 1, true), "shop_data")])
}

fn planned(facts: &Facts, text: &str) -> (Plan, StackSpec) {
    let options = LoadOptions {
        project_name: None,
        default_name: "shop",
        working_dir: "/srv/shop",
        environment: &BTreeMap::new(),
        profiles: &[],
    };
    let none = |_: &str| Err(ErrorKind::NotFound.into());
    let files = vec![SourceFile::new("compose.yaml", text)];
    let mut stack = shoal_compose::load_stack(files, &options, &none).unwrap().spec;
    (Plan::new(facts, &mut stack), stack)
}

#[track_caller]
fn assert_has(messages: &[String], part: &str) {
    assert!(messages.iter().any(|message| message.contains(part)), "{part}: {messages:#?}");
}

#[test]
fn unchanged_project_has_no_findings() {
    let (plan, _) = planned(&database(), DB);
    assert!(plan.check(false).is_ok() && plan.warnings.is_empty(), "{plan:#?}");
    assert_eq!(plan.copies["shop_data"].source, "/v/shop_data");
}

#[test]
fn exposed_port_is_not_a_difference() {
    let (plan, _) = planned(&database(), &DB.replace("app", "app, expose: [5432]"));
    assert!(plan.risks.is_empty(), "{plan:#?}");
}

#[test]
fn proxy_on_an_ingress_port_is_a_risk_for_routes() {
    let mut proxy = container("proxy", 1, true);
    proxy.0["HostConfig"]["PortBindings"] = json!({ "443/tcp": [{ "HostPort": "443" }] });
    let mut facts = Facts { others: vec![proxy], ingress_ports: [80, 443], ..database() };
    let routed = DB.replace("app", "app, x-shoal-ingress: 'shop.example.com:80'");
    assert_has(&planned(&facts, &routed).0.risks, "shop-proxy-1 publishes port 443");
    assert!(planned(&facts, DB).0.risks.is_empty());
    facts.ingress_ports = [8080, 8443];
    assert!(planned(&facts, &routed).0.risks.is_empty());
}

#[test]
fn route_without_the_access_control_of_the_proxy_is_a_risk() {
    let router = "traefik.http.routers.shop.middlewares";
    let routed = |more| {
        DB.replace("app", &format!("app, x-shoal-ingress: {{host: a.test, port: 80{more}}}"))
    };
    for (key, value, is_risk) in [
        (router, "gzip, staff@docker", true),
        (router, "sso@file", true),
        ("caddy_0.1_basic_auth.admin", "hash", true),
        ("caddy.@outside.not", "remote_ip 10.0.0.0/8", true),
        ("caddy.import", "auth", true),
        (router, "gzip,redirect-to-https@file", false),
        ("caddy_0.encode", "gzip", false),
    ] {
        let mut facts = Facts { others: vec![container("proxy", 1, true)], ..database() };
        facts.others[0].0["Config"]["Labels"] = json!({
            "traefik.http.middlewares.gzip.compress": "true",
            "traefik.http.middlewares.staff.ipAllowList.sourceRange": "192.0.2.0/24",
        });
        facts.own[0].0["Config"]["Labels"][key] = json!(value);
        let risks = |text: &str| planned(&facts, text).0.risks.concat();
        assert_eq!(risks(&routed("")).contains("db would be public"), is_risk, "{key}={value}");
        assert_eq!(risks(&routed(", allow: [192.0.2.0/24]")) + &risks(DB), "");
        let routes = "[{host: a.test, port: 80, allow: [192.0.2.0/24]}, {host: b.test, port: 80}]";
        let mixed = DB.replace("app", &format!("app, x-shoal-ingress: {routes}"));
        assert_eq!(risks(&mixed).contains("would be public at b.test"), is_risk);
    }
}

#[test]
fn data_in_the_directory_of_a_panel_is_a_risk() {
    let risks = |path: &str| {
        let mut facts = facts(vec![container("db", 1, true)]);
        facts.own[0].0["Mounts"] =
            json!([{ "Type": "bind", "Source": path, "Destination": "/data", "RW": true }]);
        let text = format!("services: {{db: {{image: app, volumes: ['{path}:/data']}}}}");
        planned(&facts, &text).0.risks
    };
    assert_has(&risks("/data/coolify/services/a1/data"), "which Coolify deletes");
    assert_has(&risks("/etc/dokploy/compose/shop/files"), "which Dokploy deletes");
    assert!(risks("/data/coolify-old/data").is_empty());
}

#[test]
fn external_overlay_network_is_created_with_its_encryption() {
    let networks = json!([{ "Name": "edge", "Driver": "overlay", "Options": { "encrypted": "" } }]);
    let text = format!("{DB}networks: {{default: {{name: edge, external: true}}}}");
    let (plan, _) = planned(&Facts { networks, ..database() }, &text);
    assert!(plan.networks[0].name == "edge" && plan.networks[0].encrypted, "{plan:#?}");
}

#[test]
fn differences_need_force_and_hide_values() {
    let mut facts = database();
    facts.own[0].0["Config"]["Env"] = json!(["PASSWORD=hunter2"]);
    let text = "services: {db: {image: 'app:2', command: x, ports: ['80:80'], volumes: ['./data:/data'], environment: {PASSWORD: '${UNSET:-}'}}}";
    let (plan, _) = planned(&facts, text);
    assert_has(&plan.risks, "environment.PASSWORD, image, command, ports, the mount at /data");
    assert!(
        !plan.risks[0].contains("hunter2")
            && plan.check(false).is_err()
            && plan.check(true).is_ok()
    );
}

#[test]
fn replicas_follow_docker_and_only_needed_one_shots_run_again() {
    let own = [("web", 1, true), ("web", 2, true), ("init", 1, false), ("seed", 1, false)];
    let facts = facts(own.map(|(name, number, runs)| container(name, number, runs)).into());
    let text = "services: {init: {image: app}, seed: {image: app}, web: {image: app, stop_grace_period: 1m, depends_on: {init: {condition: service_completed_successfully}, seed: {condition: service_started}}}}";
    let (plan, stack) = planned(&facts, text);
    for (name, replicas, dependencies) in [("init", 1, 0), ("seed", 0, 0), ("web", 2, 1)] {
        let (_, spec) = specs(&stack).find(|(own, _)| *own == name).unwrap();
        let Some(Mode::Replicated(mode)) = spec.mode.unwrap().mode else { panic!("{name}") };
        assert_eq!((mode.replicas, spec.depends_on.len()), (replicas, dependencies), "{name}");
    }
    assert_eq!((plan.containers[0].level, plan.containers[0].grace_seconds), (1, Some(60)));
}

#[test]
fn anonymous_volumes_go_to_the_slots_of_their_owner() {
    let (first, second) = ("a".repeat(64), "b".repeat(64));
    let own = [("backup", 1, &first), ("db", 10, &second), ("db", 2, &first)];
    let facts = facts(
        own.map(|(name, number, volume)| mounting(container(name, number, true), volume)).into(),
    );
    let text =
        "services: {backup: {image: app, volumes_from: [db]}, db: {image: app, volumes: [/data]}}";
    let (plan, _) = planned(&facts, text);
    let slots =
        plan.copies.values().flat_map(|copy| &copy.slot).map(|at| (at.service.as_str(), at.slot));
    assert_eq!(slots.collect::<Vec<_>>(), [("shop_db", 1), ("shop_db", 2)]);
    assert!(plan.check(false).is_ok(), "{plan:#?}");
}

#[test]
fn repeated_migration_remembers_the_original_state() {
    let mut facts = database();
    facts.own[0].0["HostConfig"]["RestartPolicy"]["Name"] = json!("always");
    let containers = planned(&facts, DB).0.containers;
    facts.own = vec![mounting(container("db", 1, false), "shop_data")];
    facts.interrupted = Some(Journal { containers: containers.clone(), ..Journal::default() });
    assert_eq!(planned(&facts, DB).0.containers, containers);
}

#[test]
fn existing_volume_is_replaced_only_if_unused_or_on_request() {
    for (has_writes, may_overwrite, is_replaced) in [
        (None, false, false),
        (Some(true), false, false),
        (Some(false), false, true),
        (None, true, true),
    ] {
        let labels = [(PROJECT_LABEL.to_owned(), "shop".to_owned())].into();
        let facts = Facts {
            shoal_volumes: vec![Volume {
                name: "shop_data".to_owned(),
                labels,
                ..Volume::default()
            }],
            interrupted: has_writes.map(|has_writes| Journal { has_writes, ..Journal::default() }),
            may_overwrite,
            ..database()
        };
        let (plan, _) = planned(&facts, DB);
        assert_eq!(
            (plan.check(true).is_ok(), !plan.replaced.is_empty()),
            (is_replaced, is_replaced)
        );
    }
}

#[test]
fn volumes_on_other_storage_are_not_copied() {
    let mut facts = database();
    facts.volumes[0]["Options"] = json!({ "type": "nfs", "device": "nas:/data" });
    assert_has(&planned(&facts, DB).0.errors, "other driver_opts");
    let (plan, _) = planned(&facts, &DB.replace("{}", "{external: true, name: shop_data}"));
    assert_eq!((plan.copies.len(), plan.attached.len(), plan.errors.len()), (0, 1, 0));
    facts.volumes[0]["Driver"] = json!("rclone");
    assert_has(&planned(&facts, DB).0.errors, "plugin rclone");
}

#[test]
fn reports_what_stays_in_docker() {
    let mut facts = database();
    facts.others = vec![mounting(container("other", 1, true), "shop_data")];
    for container in facts.own.iter_mut().chain(&mut facts.others) {
        container.0["NetworkSettings"]["Networks"] = json!({ "shop_default": {} });
    }
    let ipam = json!({ "Config": [{ "Subnet": "172.20.1.0/24" }] });
    facts.networks = json!([{ "Name": "shop_default", "Driver": "bridge", "IPAM": ipam }]);
    let changes = ["/app", "/app/app.db", "/data", "/tmp/x"].map(|path| json!({ "Path": path }));
    facts.changes.insert("db1".to_owned(), json!(changes));
    let network = "networks: {default: {ipam: {config: [{subnet: 172.20.1.0/24}]}}}";
    let (plan, _) = planned(&facts, &format!("{DB}{network}"));
    assert_has(&plan.errors, "shop-other-1 also writes to volume shop_data");
    assert_has(&plan.errors, "still uses 172.20.1.0/24");
    assert_has(&plan.risks, "network shop_default is shared with shop-other-1");
    assert!(plan.warnings[0].ends_with("stay in Docker: /app/app.db"), "{plan:#?}");
}

#[test]
fn image_cannot_join_a_project_or_choose_its_env_file() {
    let image = json!({ "Config": { "Labels": {
        "com.docker.compose.project": "shop",
        "com.docker.compose.oneoff": "False",
        "com.docker.compose.project.environment_file": "/evil",
    } } });
    let (mut forged, mut real) = (Container(image.clone()), Container(image.clone()));
    real.0["Config"]["Labels"]["com.docker.compose.image"] = json!("sha256:1");
    forged.drop_inherited_labels(&image);
    real.drop_inherited_labels(&image);
    assert_eq!((forged.project(), real.project()), (None, Some("shop")));
    assert_eq!(real.compose_label("project.environment_file"), "");
}

#[test]
fn new_privileges_and_new_services_are_risks() {
    let text = DB.replace("image: app", "image: app, cap_add: [net_admin], pid: host, security_opt: ['seccomp:unconfined'], devices: [/dev/sda]");
    let mut facts = database();
    assert_has(&planned(&facts, &text).0.risks, "cap_add, pid, security_opt, devices");
    facts.own[0].0["HostConfig"] = json!({
        "CapAdd": ["CAP_NET_ADMIN"],
        "PidMode": "host",
        "SecurityOpt": ["seccomp:unconfined"],
        "Devices": [{ "PathOnHost": "/dev/sda" }],
    });
    assert!(planned(&facts, &text).0.risks.is_empty());
    facts.own[0].0["Mounts"][0]["RW"] = json!(false);
    assert_has(&planned(&facts, &text).0.risks, "the mount at /data");
    for service in [
        "x: {image: app}, db: {volumes_from: [x], ",
        "x: {image: app, deploy: {mode: global}}, db: {",
    ] {
        assert_has(&planned(&database(), &DB.replace("db: {", service)).0.risks, "x would run");
    }
}
