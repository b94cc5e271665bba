//! Deploys the compose files of popular applications, plus one file for the attributes that they do
//! not use. Verifies that each container matches the resolved model, on one node and on several.
//!
//! `SHOAL_FIELD=1` (`make field`) deploys all files. By default, only a subset that covers most
//! attributes is deployed.

mod compare;
mod container;
mod files;
mod limits;
mod network;
mod project;
mod stub_image;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use shoal_tests::{Agent, CdiFile, TestCluster, serial_guard, skip};

use container::{Container, Peers, command_of};
use project::Project;
use stub_image::Programs;

/// Maximum number of projects deployed concurrently, to limit CPU contention.
const MAX_CONCURRENT: usize = 5;
/// Attributes with their own tests, because they need a disk, leave a cgroup behind or add services.
const TESTED_SEPARATELY: [&str; 3] = ["blkio_config", "cgroup_parent", "pre_start"];
/// Projects deployed by default.
const DEFAULT_PROJECTS: [&str; 6] = [
    "01-nextcloud-aio",
    "09-traefik-swarm",
    "21-swarm-monitoring",
    "22-jellyfin-arr-vpn",
    "29-wg-easy-ipv6",
    "rest",
];

/// Installs a stand-in for an NVIDIA GPU.
fn stand_in_gpu() -> CdiFile {
    let edits = "{env: [STAND_IN=1], deviceNodes: [{path: /dev/stand-in, hostPath: /dev/zero}]}";
    CdiFile::for_gpus(&format!(
        "cdiVersion: 0.6.0\nkind: nvidia.com/gpu\ndevices: [{{name: all, containerEdits: {edits}}}]\n"
    ))
}

/// Unpacks the applications from the compose corpus (compose/tests/corpus/README.md), adds the
/// `rest` project, and returns the selected directories.
fn unpack(into: &Path) -> Vec<PathBuf> {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    let archive = own.join("../compose/tests/corpus/corpus.tar.zst");
    let mut unpack = Command::new("tar");
    let unpacked = unpack.arg("--zstd").arg("-xf").arg(archive).arg("-C").arg(into).arg("field");
    assert!(unpacked.status().unwrap().success());
    let dir = into.join("field");
    let copied = Command::new("cp")
        .arg("-r")
        .arg(own.join("tests/compatibility/real_world_compose/rest"))
        .arg(&dir)
        .status();
    assert!(copied.unwrap().success());
    let run_all = std::env::var_os("SHOAL_FIELD").is_some();
    let dirs = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let is_wanted =
        |dir: &PathBuf| run_all || DEFAULT_PROJECTS.iter().any(|name| dir.ends_with(name));
    let mut dirs: Vec<PathBuf> = dirs.filter(is_wanted).collect();
    dirs.sort();
    dirs
}

/// Groups projects into batches whose resource claims do not conflict.
fn batches(projects: Vec<Project>) -> Vec<Vec<Project>> {
    let mut rounds: Vec<(BTreeSet<String>, Vec<Project>)> = Vec::new();
    for project in projects {
        let claims = project.claims();
        let fits = |(taken, all): &&mut (BTreeSet<String>, Vec<Project>)| {
            all.len() < MAX_CONCURRENT && taken.is_disjoint(&claims)
        };
        match rounds.iter_mut().find(fits) {
            Some((taken, all)) => {
                taken.extend(claims);
                all.push(project);
            }
            None => rounds.push((claims, vec![project])),
        }
    }
    rounds.into_iter().map(|(_, all)| all).collect()
}

fn peers(agent: &Agent, project: &Project) -> Peers {
    let mut peers = Peers::new();
    for (task, first, name) in agent.running(&project.name) {
        let service = name.strip_prefix(&format!("{}_", project.name)).unwrap();
        let service = service.rsplit_once('.').unwrap().0.to_owned();
        peers.entry(service).or_default().push((task, first));
    }
    peers
}

fn is_for_managers(model: &Value) -> bool {
    let constraints = model["deploy"]["placement"]["constraints"].as_array();
    let mut constraints = constraints.into_iter().flatten().filter_map(Value::as_str);
    constraints.any(|text| text.replace(' ', "") == "node.role==manager")
}

/// Deploys the project and returns how its containers differ from the model.
fn differences(agents: &[&Agent], project: &Project) -> Vec<String> {
    let agent = agents[0];
    if let Err(error) = project.deploy(agent) {
        return vec![error];
    }
    let peers = peers(agent, project);
    let mut mismatches = Vec::new();
    for (service, model) in project.services() {
        let tasks = peers.get(service).map(Vec::as_slice).unwrap_or_default();
        let replicas = match model["deploy"]["mode"].as_str() {
            Some("global") if is_for_managers(model) => 1,
            Some("global") => agents.len() as u64,
            _ => model["scale"].as_u64().unwrap_or(1),
        };
        if tasks.len() as u64 != replicas {
            mismatches
                .push(format!("{service}: {} tasks are running, expected {replicas}", tasks.len()));
        }
        for (task, first) in tasks {
            let (first, pid) = (*first, command_of(*first));
            let (project, peers) = (&project.model, &peers);
            let seen =
                Container { agent, agents, project, model, peers, service, task, first, pid };
            mismatches.extend(seen.differences());
        }
    }
    agent.must(&["stack", "rm", &project.name]);
    mismatches
}

fn compare(nodes: u8) {
    let cluster = TestCluster::start(1, nodes - 1);
    let agents = cluster.agents();
    let _device = stand_in_gpu();
    let dirs = unpack(agents[0].dir());
    let projects: Vec<Project> = dirs.iter().map(|dir| Project::open(agents[0], dir)).collect();
    let mut programs = Programs::default();
    projects.iter().for_each(|project| programs.add(&project.model));
    stub_image::import(&agents, &programs);
    let mut mismatches = Vec::new();
    for round in batches(projects) {
        round.iter().for_each(|project| project.create_prerequisites(agents[0], "m1"));
        std::thread::scope(|scope| {
            let all = round.iter().map(|project| {
                let agents = &agents;
                scope.spawn(move || (project, differences(agents, project)))
            });
            for comparison in all.collect::<Vec<_>>() {
                let (project, found) = comparison.join().unwrap();
                mismatches
                    .extend(found.iter().map(|message| format!("{}: {message}", project.name)));
            }
        });
    }
    assert!(mismatches.is_empty(), "{} differences\n{}", mismatches.len(), mismatches.join("\n"));
}

#[test]
fn containers_match_model_on_one_node() {
    let _turn = serial_guard();
    if !skip() {
        compare(1);
    }
}

#[test]
fn containers_match_model_on_three_nodes() {
    let _turn = serial_guard();
    if !skip() {
        compare(3);
    }
}

/// Every supported attribute must appear in at least one file.
#[test]
fn every_supported_attribute_is_covered() {
    let dir = tempfile::tempdir().unwrap();
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/compose.md");
    let page = fs::read_to_string(page).unwrap();
    let services = page.split("\n## ").find(|part| part.starts_with("Services\n")).unwrap();
    let rows = services.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` | "));
    // Unsupported attributes have an empty description.
    let taken = rows.filter(|(_, rest)| !rest.starts_with(" |")).map(|(name, _)| name);
    let taken = taken.filter(|name| !TESTED_SEPARATELY.contains(name));
    let text: String = unpack_all(dir.path());
    let missing: Vec<_> = taken.filter(|name| !text.contains(&format!("\n    {name}:"))).collect();
    assert!(missing.is_empty(), "{missing:?} are not used in any file");
}

fn unpack_all(into: &Path) -> String {
    unpack(into);
    let dirs = fs::read_dir(into.join("field")).unwrap().map(|entry| entry.unwrap().path());
    dirs.map(|dir| fs::read_to_string(dir.join("compose.yml")).unwrap()).collect()
}
