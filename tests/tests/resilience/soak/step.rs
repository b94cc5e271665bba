//! The schedule: each step is an operation, a fault, or a fault during an operation.
//!
//! A step is written as `[deployer:][OPERATION[=CHOICE]][+FAULT[@VICTIM[/DELAY_MS[/LENGTH_MS]]]]`.

use std::fmt;
use std::time::Duration;

use shoal_fuzz::Random;

use super::fault::{Fault, FaultKind, ROLES};
use super::{NEVER_KILLED, NODES};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Operation {
    Deploy,
    BadDeploy,
    Push,
    BadPush,
    Rollback,
    RotateSecret,
    Stop,
    Start,
    Scale,
    Drain,
    DrainDatabase,
    Reboot,
    Move,
    Prune,
    Backup,
    CloneStack,
    Restore,
    Drill,
    RotateKeys,
    Overlap,
}

use Operation::{
    Backup, BadDeploy, BadPush, CloneStack, Deploy, Drain, DrainDatabase, Drill, Move, Overlap,
    Prune, Push, Reboot, Restore, Rollback, RotateKeys, RotateSecret, Scale, Start, Stop,
};

const OPERATIONS: [(&str, Operation); 20] = [
    ("deploy", Deploy),
    ("bad-deploy", BadDeploy),
    ("push", Push),
    ("bad-push", BadPush),
    ("rollback", Rollback),
    ("rotate-secret", RotateSecret),
    ("stop", Stop),
    ("start", Start),
    ("scale", Scale),
    ("drain", Drain),
    ("drain-database", DrainDatabase),
    ("reboot", Reboot),
    ("move", Move),
    ("prune", Prune),
    ("backup", Backup),
    ("clone", CloneStack),
    ("restore", Restore),
    ("drill", Drill),
    ("rotate-keys", RotateKeys),
    ("overlap", Overlap),
];
const ADMIN_ONLY: [Operation; 9] =
    [Drain, DrainDatabase, Reboot, Move, Prune, CloneStack, Drill, RotateKeys, Overlap];
const WHILE_STOPPED: [Operation; 8] =
    [Deploy, Rollback, RotateSecret, Scale, DrainDatabase, Reboot, Move, Backup];
/// A reboot takes a node away by itself, and a drill runs outside the cluster. With two operators,
/// a fault would excuse any failure.
const WITHOUT_FAULT: [Operation; 4] = [Reboot, Drill, Prune, Overlap];
/// Number of further steps with two operators in each round, because there are 12 such pairs.
const EXTRA_OVERLAPS: usize = 3;

const FAULTS: [(&str, FaultKind); 7] = [
    ("kill-agent", FaultKind::KillAgent),
    ("restart-agent", FaultKind::RestartAgent),
    ("kill-containers", FaultKind::KillContainers),
    ("cut-power", FaultKind::CutPower),
    ("partition", FaultKind::Partition),
    ("isolate-database", FaultKind::IsolateDatabase),
    ("reject-writes", FaultKind::RejectWrites),
];

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Step {
    pub(super) operation: Option<Operation>,
    /// Selects the operation's node, replica count or variant.
    pub(super) choice: usize,
    /// Whether the commands come from another host, with a deployer token.
    pub(super) is_deployer: bool,
    pub(super) fault: Option<Fault>,
}

/// Returns an endless schedule. Each round has, in random order, every operation without a fault,
/// every long outage, and every other fault during three operations: on a random node, on the
/// leader and on the database's node.
pub(super) fn rounds(seed: u64) -> impl Iterator<Item = Vec<Step>> {
    // The generator ignores the lowest bit of its seed.
    let mut random = Random::new(seed << 1);
    // A start only follows a stop.
    let operations = OPERATIONS.iter().map(|named| named.1).filter(|operation| *operation != Start);
    let targets: Vec<_> =
        operations.clone().filter(|operation| !WITHOUT_FAULT.contains(operation)).collect();
    std::iter::repeat_with(move || {
        let mut pending: Vec<_> =
            operations.clone().map(|operation| (Some(operation), None)).collect();
        pending.extend(std::iter::repeat_n((Some(Overlap), None), EXTRA_OVERLAPS));
        for (_, fault) in FAULTS {
            if fault.is_long_outage() {
                pending.push((None, Some((fault, "database"))));
            } else {
                let is_exposed =
                    |node: &usize| !fault.stops_agent() || !NEVER_KILLED.contains(node);
                let nodes: Vec<_> = (0..NODES.len()).filter(is_exposed).collect();
                for victim in [NODES[*random.pick(&nodes)], ROLES[0], ROLES[1]] {
                    pending.push((Some(*random.pick(&targets)), Some((fault, victim))));
                }
            }
        }
        let mut round = Vec::new();
        while !pending.is_empty() {
            let (operation, fault) = pending.swap_remove(random.below(pending.len()));
            round.push(Step::random(&mut random, operation, fault));
            if operation == Some(Stop) {
                let between = *random.pick(&WHILE_STOPPED);
                round.push(Step::random(&mut random, Some(between), None));
                round.push(Step::random(&mut random, Some(Start), fault));
            }
        }
        round
    })
}

impl Step {
    fn random(
        random: &mut Random,
        operation: Option<Operation>,
        fault: Option<(FaultKind, &'static str)>,
    ) -> Self {
        let fault = fault.map(|(kind, victim)| {
            // Short delays are more likely, because some commands take less than a second.
            let max_delay = *random.pick(&[500, 2_000, 8_000]);
            Fault {
                kind,
                victim,
                delay: Duration::from_millis(random.below(max_delay) as u64),
                length: Duration::from_millis(random.below(12_000) as u64),
            }
        });
        let may_delegate = operation.is_some_and(|operation| !ADMIN_ONLY.contains(&operation));
        let is_deployer = may_delegate && random.below(2) == 0;
        Self { operation, choice: random.below(12), is_deployer, fault }
    }

    pub(super) fn parse(text: &str) -> Self {
        let delegated = text.strip_prefix("deployer:");
        let text = delegated.unwrap_or(text);
        let (operation, fault) = text.split_once('+').unwrap_or((text, ""));
        let (operation, choice) = operation.split_once('=').unwrap_or((operation, "0"));
        let mut parts = fault.split(['@', '/']);
        let mut next = |default| parts.next().unwrap_or(default);
        let duration = |text: &str| Duration::from_millis(text.parse().expect("milliseconds"));
        let victims: Vec<_> = NODES.into_iter().chain(ROLES).map(|name| (name, name)).collect();
        Self {
            operation: (!operation.is_empty()).then(|| by_name(&OPERATIONS, operation)),
            choice: choice.parse().expect("the choice should be a number"),
            is_deployer: delegated.is_some(),
            fault: (!fault.is_empty()).then(|| Fault {
                kind: by_name(&FAULTS, next("")),
                victim: by_name(&victims, next("leader")),
                delay: duration(next("1000")),
                length: duration(next("8000")),
            }),
        }
    }
}

fn by_name<T: Copy>(table: &[(&str, T)], name: &str) -> T {
    let names: Vec<_> = table.iter().map(|named| named.0).collect();
    let found = table.iter().find(|named| named.0 == name);
    found.unwrap_or_else(|| panic!("invalid {name:?} in STEPS; valid values: {names:?}")).1
}

fn name_of<T: PartialEq>(table: &[(&'static str, T)], value: &T) -> &'static str {
    table.iter().find(|named| named.1 == *value).unwrap().0
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(operation) = &self.operation {
            let user = if self.is_deployer { "deployer:" } else { "" };
            write!(f, "{user}{}={}", name_of(&OPERATIONS, operation), self.choice)?;
        }
        let Some(Fault { kind, victim, delay, length }) = &self.fault else { return Ok(()) };
        write!(f, "+{}", name_of(&FAULTS, kind))?;
        if kind.is_long_outage() {
            return Ok(());
        }
        write!(f, "@{victim}/{}/{}", delay.as_millis(), length.as_millis())
    }
}

#[test]
fn first_round_has_every_kind_of_step_and_can_be_replayed() {
    for seed in 0..100 {
        let round = rounds(seed).next().unwrap();
        for (_, operation) in OPERATIONS {
            assert!(
                round.iter().any(|step| step.operation == Some(operation) && step.fault.is_none())
            );
        }
        for (_, kind) in FAULTS {
            assert!(round.iter().filter_map(|step| step.fault).any(|fault| fault.kind == kind));
        }
        assert!(round.iter().any(|step| step.is_deployer));
        for step in round.iter().filter(|step| step.operation.is_some()) {
            assert_eq!(Step::parse(&step.to_string()), *step);
        }
    }
}
