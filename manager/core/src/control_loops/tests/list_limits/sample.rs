//! Builds stack specs in which one list has many distinct values that pass validation.

use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value};
use shoal_proto::api::descriptor;
use shoal_proto::v1::{
    Affinity, BackupDump, BackupPolicy, BackupRepository, Dependency, ForwardAuth,
    GenericReservation, HttpRoute, Mount, MountType, NetworkAttachmentSpec, NetworkSpec,
    PayloadKind, PayloadReference, PayloadSpec, Platform, RouteTls, StackNetwork, StackPayload,
    StackSpec, StackVolume, VolumesFrom,
};

use super::{STACK, name_of};
use crate::testing::{port, stack_spec};

/// Returns a stack in which the list at `path` has `count` entries.
pub(super) fn stack(path: &[FieldDescriptor], count: usize) -> StackSpec {
    let mut base = stack_spec(STACK, &["web"]);
    base.networks = vec![network(0)];
    base.payloads = vec![payload(0)];
    let web = base.services[0].spec.get_or_insert_default();
    web.task.get_or_insert_default().networks = vec![attachment(0)];

    let mut dynamic = transcode(&descriptor::of::<StackSpec>(), &base);
    fill(&mut dynamic, path, count);

    // Declare what the first service refers to.
    let mut spec: StackSpec = dynamic.transcode_to().unwrap();
    let task = spec.services[0].spec.as_ref().unwrap().task();
    spec.networks.extend((spec.networks.len()..task.networks.len()).map(network));
    spec.payloads.extend((spec.payloads.len()..task.container().payloads.len()).map(payload));
    spec
}

fn fill(message: &mut DynamicMessage, path: &[FieldDescriptor], count: usize) {
    let (field, rest) = path.split_first().unwrap();
    if rest.is_empty() {
        return message.set_field(field, list(field, count));
    }

    if !message.has_field(field) {
        message.set_field(field, if field.is_list() { list(field, 1) } else { value(field, 0) });
    }
    let child = match message.get_field_mut(field) {
        Value::List(elements) => &mut elements[0],
        child => child,
    };
    fill(child.as_message_mut().unwrap(), rest, count);
}

fn list(field: &FieldDescriptor, count: usize) -> Value {
    let kind = field.kind();
    let Some(entry) = kind.as_message().filter(|_| field.is_map()) else {
        return Value::List((0..count).map(|number| value(field, number)).collect());
    };

    let value_field = entry.map_entry_value_field();
    let entries = (0..count).map(|number| {
        let value = match value_field.kind() {
            Kind::String => Value::String(text(field, number)),
            _ => value(&value_field, number),
        };
        (MapKey::String(format!("key{number}")), value)
    });
    Value::Map(entries.collect())
}

fn value(field: &FieldDescriptor, number: usize) -> Value {
    match field.kind() {
        Kind::String => Value::String(text(field, number)),
        Kind::Message(kind) => Value::Message(message(&kind, number)),
        kind => Value::default_value(&kind),
    }
}

fn text(field: &FieldDescriptor, number: usize) -> String {
    let address = format!("10.100.{}.{}", 1 + number / 250, 1 + number % 250);
    match name_of(field).as_str() {
        "Placement.constraints" => format!("node.labels.zone!={number}"),
        "Placement.spread" => format!("node.labels.level{number}"),
        "ContainerSpec.env" | "Hook.env" => format!("NAME{number}=value"),
        "ContainerSpec.extra_hosts" => format!("host{number}:{address}"),
        "ContainerSpec.dns"
        | "HttpRoute.allow"
        | "InterfaceSpec.link_local"
        | "NetworkSpec.aux_addresses" => address,
        "NetworkSpec.aux_addresses6" => format!("fd00::1:{number:x}"),
        _ => format!("value{number}"),
    }
}

fn transcode(kind: &MessageDescriptor, message: &impl Message) -> DynamicMessage {
    DynamicMessage::decode(kind.clone(), &*message.encode_to_vec()).unwrap()
}

fn message(kind: &MessageDescriptor, number: usize) -> DynamicMessage {
    let name = format!("s{number}");
    let service = format!("{STACK}_{name}");
    match kind.name() {
        "StackService" => {
            let mut declared = stack_spec(STACK, &[&name]).services.remove(0);
            let spec = declared.spec.get_or_insert_default();
            spec.task.get_or_insert_default().networks = vec![attachment(0)];
            transcode(kind, &declared)
        }
        "StackNetwork" => transcode(kind, &network(number)),
        "StackPayload" => transcode(kind, &payload(number)),
        "StackVolume" => {
            transcode(kind, &StackVolume { key: name, name: service, ..Default::default() })
        }
        "NetworkAttachmentSpec" => transcode(kind, &attachment(number)),
        "PayloadReference" => transcode(kind, &reference(number)),
        "Mount" => transcode(kind, &mount(number)),
        "HttpRoute" => transcode(kind, &route(number)),
        // Half of the numbers are left to the allocator.
        "PortSpec" if number.is_multiple_of(2) => transcode(kind, &port(0)),
        "PortSpec" => transcode(kind, &port(1000 + number as u32)),
        "Affinity" => transcode(kind, &Affinity { service, anti: true, ..Default::default() }),
        "Dependency" => transcode(kind, &Dependency { service, ..Default::default() }),
        "VolumesFrom" => transcode(kind, &VolumesFrom { service, read_only: false }),
        "GenericReservation" => transcode(kind, &GenericReservation { kind: name, count: 1 }),
        "Platform" => transcode(kind, &Platform { os: name, ..Default::default() }),
        "ForwardAuth" => {
            let url = format!("http://{STACK}_web:80/");
            transcode(kind, &ForwardAuth { url, ..Default::default() })
        }
        "BackupPolicy" => transcode(kind, &backup_policy()),
        "BackupDump" => {
            let (service, command) = (format!("{STACK}_web"), vec![name]);
            transcode(kind, &BackupDump { service, command, ..Default::default() })
        }
        _ => DynamicMessage::new(kind.clone()),
    }
}

fn network(number: usize) -> StackNetwork {
    let mut spec = NetworkSpec { name: format!("{STACK}_net{number}"), ..Default::default() };
    if number == 0 {
        (spec.subnet, spec.subnet6) = ("10.100.0.0/16".to_owned(), "fd00::/64".to_owned());
        spec.enable_ipv6 = true;
    } else {
        spec.subnet = format!("10.{}.{}.0/24", 101 + number / 256, number % 256);
    }
    StackNetwork { key: format!("net{number}"), spec: Some(spec), external: false }
}

fn attachment(number: usize) -> NetworkAttachmentSpec {
    NetworkAttachmentSpec { network_id: format!("net{number}"), ..Default::default() }
}

fn payload(number: usize) -> StackPayload {
    let (kind, name) = (PayloadKind::Secret.into(), format!("{STACK}_secret{number}"));
    StackPayload {
        key: format!("secret{number}"),
        spec: Some(PayloadSpec { kind, name, ..Default::default() }),
        data: b"data".to_vec(),
        ..Default::default()
    }
}

fn reference(number: usize) -> PayloadReference {
    PayloadReference {
        kind: PayloadKind::Secret.into(),
        payload_id: format!("secret{number}"),
        target: format!("/secrets/{number}"),
        ..Default::default()
    }
}

/// Returns a volume, a writable host path or a read-only host path, in turn.
fn mount(number: usize) -> Mount {
    let (kind, source) = match number % 3 {
        0 => (MountType::Volume, format!("{STACK}_data{number}")),
        _ => (MountType::Bind, format!("/srv/{number}")),
    };
    let (target, read_only) = (format!("/data/{number}"), number % 3 == 2);
    Mount { r#type: kind.into(), source, target, read_only, ..Default::default() }
}

fn route(number: usize) -> HttpRoute {
    HttpRoute {
        host: format!("host{number}.example.com"),
        path: "/".to_owned(),
        port: 80,
        tls: RouteTls::None.into(),
        ..Default::default()
    }
}

fn backup_policy() -> BackupPolicy {
    let repository = BackupRepository {
        location: "/backups".to_owned(),
        password_secret: format!("{STACK}_secret0"),
        ..Default::default()
    };
    BackupPolicy { repository: Some(repository), ..Default::default() }
}
