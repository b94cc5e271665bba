//! The project's own files that services mount. Where the node that is asked is the only one, and this host,
//! they are mounted as they are, as with Compose. In a cluster what is small and only read goes along to
//! every node; all else keeps its service on the node that has it.

mod tree;

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::bail;
use prost::Message;
use shoal_compose::{ProjectPath, Stack};
use shoal_proto::spec::host_path::names_file;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    Dependency, DependencyCondition, GetInfoRequest, ListNodesRequest, ListServicesRequest, Mount,
    MountType, NodeState, PayloadKind, PayloadReference, PayloadSpec, ServiceSpec, StackPayload,
    StackSpec, TaskSpec,
};

use super::written::Written;
use crate::client::Client;
use crate::host::untrusted_path::{How, is_in_volume};
use crate::ui::output;
use tree::Obstacle;

/// Bytes of all that is carried for a stack; requests have a bound.
const MOST_OF_ALL: usize = 15 << 20;
const HERE: &str = "node.id==";

/// What is missing where a folder can't be made for it, in words.
pub(super) fn missing(stack: &Stack) -> Vec<String> {
    let wrong = stack.paths.iter().filter_map(|path| {
        let is_missing =
            fs::metadata(&path.path).is_err_and(|error| error.kind() == ErrorKind::NotFound);
        let mount = mount_of(&stack.spec, path)?;
        let may_be_made =
            mount.create_host_path && !names_file(&path.path) && !names_file(&path.target);
        let rule = match mount.create_host_path {
            true => "is not there, and no folder is made in a file's place",
            false => "is not there",
        };
        (is_missing && !may_be_made)
            .then(|| path.diagnostic(format!("{} {rule}", path.path)).to_string())
    });
    wrong.collect()
}

fn task_of<'a>(spec: &'a StackSpec, path: &ProjectPath) -> Option<&'a TaskSpec> {
    spec.services.get(path.service)?.spec.as_ref()?.task.as_ref()
}

fn mount_of<'a>(spec: &'a StackSpec, path: &ProjectPath) -> Option<&'a Mount> {
    let container = task_of(spec, path)?.container.as_ref()?;
    container.mounts.iter().find(|mount| is_it(mount, path))
}

fn is_it(mount: &Mount, path: &ProjectPath) -> bool {
    mount.r#type() == MountType::Bind && mount.target == path.target
}

/// The node that has the files.
struct Home {
    id: String,
    name: String,
}

/// Finds a way for each of them.
pub(super) async fn settle(client: &mut Client, stack: &mut Stack) -> anyhow::Result<()> {
    if stack.paths.is_empty() {
        return Ok(());
    }
    let info = client.control.get_info(GetInfoRequest {}).await?.into_inner();
    let own = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let is_here = !info.boot_id.is_empty() && own.trim() == info.boot_id;
    let home = is_here.then_some(Home { id: info.node_id, name: info.node_name });
    let is_alone = info.nodes == 1;
    let (mut wrong, mut size) = (Vec::new(), 0);
    let mut staying: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    let written = Written::of(stack);
    for path in &stack.paths {
        let Some(mount) = mount_of(&stack.spec, path) else { continue };
        let why = match &home {
            Some(_) if is_alone => {
                let mount = mount.clone();
                if !written.has(&path.path) {
                    tell_content(&mut stack.spec, path, &mount);
                }
                None
            }
            _ => match packed(Path::new(&path.path), mount, &written) {
                Ok((payload, reference)) => {
                    if reference.writable {
                        output::note(format!(
                            "each task has a copy of {}: what it writes there ends with it; use :ro, a folder or a volume",
                            path.path
                        ));
                    }
                    size += payload.data.len();
                    carry(&mut stack.spec, path, payload, reference);
                    continue;
                }
                Err(why) => Some(why),
            },
        };
        match (&home, why) {
            (Some(_), why) => {
                let said = why.map(|why| format!("{} {why}", path.path));
                staying.entry(path.service).or_default().extend(said);
            }
            (None, why) => {
                let why = why.unwrap_or_default();
                let rule = "and this host is not the node that was asked, which could keep it; use a volume";
                wrong.push(path.diagnostic(format!("{} {why}, {rule}", path.path)).to_string());
            }
        }
    }
    if !wrong.is_empty() {
        bail!("the compose file can't be used\n{}", wrong.join("\n"));
    }
    if size > MOST_OF_ALL {
        let (size, most) = (size >> 20, MOST_OF_ALL >> 20);
        bail!(
            "what the services mount of the project has {size} MiB together; {most} are the most"
        );
    }
    let Some(home) = home else { return Ok(()) };
    check_moves(client, stack, &staying, &home).await?;
    for (service, why) in staying {
        let Some(spec) = stack.spec.services.get_mut(service).and_then(|one| one.spec.as_mut())
        else {
            continue;
        };
        if !why.is_empty() {
            let (name, node) = (&spec.name, &home.name);
            output::note(format!("{name} stays on node {node}: {}", why.join("; ")));
        }
        let placement = spec.task.get_or_insert_default().placement.get_or_insert_default();
        placement.constraints.push(format!("{HERE}{}", home.id));
    }
    Ok(())
}

/// What is carried, and how the service is given it; or why it stays, in words that follow the path.
fn packed(
    path: &Path,
    mount: &Mount,
    written: &Written,
) -> Result<(StackPayload, PayloadReference), String> {
    let found = fs::metadata(path).map_err(|_| "is made there".to_owned())?;
    if found.is_dir() && !mount.read_only {
        return Err("may be written to (with :ro it would go to all nodes)".to_owned());
    }
    // A copy would lack what is written to it, to a folder around it or to one in it.
    if let Some(name) = written.by(path) {
        return Err(format!("may be written to by {name}"));
    }
    let source = written.foreign().find(path, How::Follow);
    let source = source.map_err(|error| format!("can't be carried: {error}"))?;
    if is_in_volume(&source.real) {
        return Err("may be written to by whoever mounts its volume".to_owned());
    }
    let tree = tree::read(&source).map_err(|obstacle| match obstacle {
        Obstacle::TooLarge => {
            format!("is too large to be carried: {} KiB are the most", tree::MOST >> 10)
        }
        Obstacle::Special(special) => format!("can't be carried: {special} is no file"),
        Obstacle::Unreadable(why) => format!("can't be carried: {why}"),
    })?;
    let mut spec = PayloadSpec { name: tree::digest(&tree), ..PayloadSpec::default() };
    spec.set_kind(PayloadKind::Files);
    let key = spec.name.clone();
    let mut reference = PayloadReference {
        payload_id: key.clone(),
        name: key.clone(),
        target: mount.target.clone(),
        writable: !mount.read_only,
        ..PayloadReference::default()
    };
    reference.set_kind(PayloadKind::Files);
    let data = tree.encode_to_vec();
    Ok((StackPayload { key, spec: Some(spec), external: false, data }, reference))
}

/// Files that are mounted themselves are no part of the spec. Work that has ended would count as done though they
/// have changed, such as a migration with one more step: so its spec tells their digest.
fn tell_content(spec: &mut StackSpec, path: &ProjectPath, mount: &Mount) {
    let services = || spec.services.iter().filter_map(|service| service.spec.as_ref());
    let Some(own) = spec.services.get(path.service).and_then(|service| service.spec.as_ref())
    else {
        return;
    };
    let is_end = |one: &Dependency| {
        one.service == own.name && one.condition() == DependencyCondition::Completed
    };
    let mode = own.mode.as_ref().and_then(|mode| mode.mode.as_ref());
    let is_work = matches!(mode, Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)))
        || services().flat_map(|service| &service.depends_on).any(is_end);
    if !is_work {
        return;
    }
    let Ok((payload, _)) = packed(Path::new(&path.path), mount, &Written::default()) else {
        return;
    };
    let service = spec.services.get_mut(path.service).and_then(|service| service.spec.as_mut());
    let Some(service) = service else { return };
    let container = service.task.get_or_insert_default().container.get_or_insert_default();
    container.annotations.insert(format!("shoal.mounted:{}", mount.target), payload.key);
}

/// Puts what is carried in the place of the mount.
fn carry(
    spec: &mut StackSpec,
    path: &ProjectPath,
    payload: StackPayload,
    reference: PayloadReference,
) {
    let service = spec.services.get_mut(path.service).and_then(|service| service.spec.as_mut());
    let Some(service) = service else { return };
    let container = service.task.get_or_insert_default().container.get_or_insert_default();
    container.mounts.retain(|mount| !is_it(mount, path));
    container.payloads.push(reference);
    if !spec.payloads.iter().any(|one| one.key == payload.key) {
        spec.payloads.push(payload);
    }
}

/// What a service has written stays where it is: nobody is to find an empty folder in its place because the
/// same was deployed from another node.
async fn check_moves(
    client: &mut Client,
    stack: &Stack,
    staying: &BTreeMap<usize, Vec<String>>,
    home: &Home,
) -> anyhow::Result<()> {
    let request = ListServicesRequest::default();
    let services = client.control.list_services(request).await?.into_inner().services;
    let there: BTreeMap<String, ServiceSpec> = services
        .into_iter()
        .filter_map(|summary| summary.service?.spec)
        .map(|spec| (spec.name.clone(), spec))
        .collect();
    let nodes = client.control.list_nodes(ListNodesRequest::default()).await?.into_inner().nodes;
    for service in staying.keys() {
        let own = stack.spec.services.get(*service).and_then(|one| one.spec.as_ref());
        let Some(old) = own.and_then(|own| there.get(&own.name)) else { continue };
        let Some(task) = &old.task else { continue };
        let constraints = task.placement.iter().flat_map(|placement| &placement.constraints);
        let mut homes = constraints.filter_map(|text| text.strip_prefix(HERE));
        let other = homes.find(|id| *id != home.id);
        let node = other.and_then(|id| nodes.iter().find(|node| node.id == id));
        let mounts = task.container.iter().flat_map(|container| &container.mounts);
        let mut written = mounts.filter(|mount| {
            let is_same = |path: &&ProjectPath| path.service == *service && is_it(mount, path);
            !mount.read_only && stack.paths.iter().any(|path| is_same(&path))
        });
        let Some((node, mount)) = node.zip(written.next()) else { continue };
        let is_ready = node.status.as_ref().is_some_and(|one| one.state() == NodeState::Ready);
        let name = node.spec.clone().unwrap_or_default().name;
        let (service, source) = (&old.name, &mount.source);
        if is_ready {
            bail!(
                "{service} has written to {source} on node {name}, and would find another folder here: \
                 deploy it there, or remove the service first"
            );
        }
        output::note(format!("warning: what {service} has written to {source} is on node {name}"));
    }
    Ok(())
}
