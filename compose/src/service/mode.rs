//! Converts the service mode and replica count: `scale`, `deploy.mode` and related attributes.

use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{GlobalJobMode, GlobalMode, ReplicatedJobMode, ReplicatedMode, ServiceMode};

use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};
use crate::syntax_tree::SourceLocation;
use crate::value_error::ValueError;

/// A value of `deploy.mode`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ModeKind {
    Replicated,
    Global,
    ReplicatedJob,
    GlobalJob,
}

impl ModeKind {
    const ALL: [Self; 4] = [Self::Replicated, Self::Global, Self::ReplicatedJob, Self::GlobalJob];

    fn name(self) -> &'static str {
        match self {
            Self::Replicated => "replicated",
            Self::Global => "global",
            Self::ReplicatedJob => "replicated-job",
            Self::GlobalJob => "global-job",
        }
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        Self::ALL.into_iter().find(|kind| kind.name() == text).ok_or_else(|| {
            let all = "replicated, global, replicated-job or global-job";
            ValueError::invalid("mode", text, all)
        })
    }
}

/// A count with its attribute path and source location.
struct LocatedCount {
    path: String,
    location: SourceLocation,
    value: u64,
}

/// Converts the mode and replica attributes and checks that they are consistent. `deploy.replicas`
/// overrides `scale`.
pub(super) fn read(
    service: &mut Section<'_>,
    deploy: Option<&mut Section<'_>>,
    log: &mut Log,
) -> ServiceMode {
    let schedule = service.location_of("x-shoal-schedule");
    let default_kind =
        if schedule.is_some() { ModeKind::ReplicatedJob } else { ModeKind::Replicated };
    let mut replicas: Vec<LocatedCount> = number(service, "scale", log).into_iter().collect();
    let mut concurrent = None;
    let mut kind = Some(default_kind);
    if let Some(deploy) = deploy {
        if deploy.has("mode") {
            kind = deploy.parsed("mode", log, ModeKind::parse);
        }
        replicas.extend(number(deploy, "replicas", log));
        concurrent = number(deploy, "x-shoal-max-concurrent", log);
    }
    if let Some(kind) = kind {
        check(kind, &replicas, concurrent.as_ref(), log);
        if let (Some(location), ModeKind::Replicated | ModeKind::Global) = (schedule, kind) {
            let path = service.key_path("x-shoal-schedule");
            let rule =
                "only jobs can have a schedule; use mode replicated-job or global-job instead of";
            log.error(location, format!("{path}: {rule} {}", kind.name()));
        }
    }
    let count = replicas.last().map_or(1, |replicas| replicas.value);
    let mode = match kind.unwrap_or(default_kind) {
        ModeKind::Replicated => Mode::Replicated(ReplicatedMode { replicas: count }),
        ModeKind::Global => Mode::Global(GlobalMode {}),
        ModeKind::ReplicatedJob => Mode::ReplicatedJob(ReplicatedJobMode {
            max_concurrent: concurrent.map_or(0, |concurrent| concurrent.value),
            total_completions: count,
        }),
        ModeKind::GlobalJob => Mode::GlobalJob(GlobalJobMode {}),
    };
    ServiceMode { mode: Some(mode) }
}

fn number(section: &mut Section<'_>, key: &str, log: &mut Log) -> Option<LocatedCount> {
    let (path, location) = (section.key_path(key), section.location_of(key));
    let value = section.parsed(key, log, parse_int::<u64>)?;
    Some(LocatedCount { path, location: location?, value })
}

fn check(
    kind: ModeKind,
    replicas: &[LocatedCount],
    concurrent: Option<&LocatedCount>,
    log: &mut Log,
) {
    if let ModeKind::Global | ModeKind::GlobalJob = kind {
        let rule = "has no effect: a global service runs one task per node";
        for number in replicas {
            log.warn_at(number.location, &number.path, &rule);
        }
    }
    let mut reject = |number: &LocatedCount, rule: &str| {
        log.error(number.location, format!("{}: {rule}", number.path));
    };
    if let (Some(number), ModeKind::ReplicatedJob) = (replicas.last(), kind)
        && number.value == 0
    {
        reject(number, "a job must have at least 1 task");
    }
    if let (Some(number), false) = (concurrent, kind == ModeKind::ReplicatedJob) {
        let rule = format!("requires mode replicated-job, not {}", kind.name());
        reject(number, &rule);
    }
}
