//! Machine-readable progress, with one JSON object per line.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use shoal_proto::Timestamp;
use shoal_proto::api::json;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_step::State;
use shoal_proto::v1::{BuildProgress, BuildStep};

use crate::ui::time;

/// Converts an agent event to JSON, adding the build's name if it has one.
pub(super) fn native_event(build: &str, event: &Progress) -> Value {
    let mut value = json::value(&BuildProgress { progress: Some(event.clone()) });
    if !build.is_empty()
        && let Value::Object(fields) = &mut value
    {
        fields.insert("build".to_owned(), build.into());
    }
    value
}

/// Converts an event to BuildKit's format (moby/buildkit, `client.SolveStatus`). Returns `None` if
/// it has no equivalent.
pub(super) fn buildkit_event(build: &str, event: &Progress, now: &Timestamp) -> Option<Value> {
    let now = time::rfc3339(now);
    Some(match event {
        Progress::Step(step) if step.state() == State::Running && step.current_bytes > 0 => {
            json!({"statuses": [{
                "id": step.name, "vertex": vertex(build, step.number), "name": step.name,
                "current": step.current_bytes, "total": step.total_bytes, "timestamp": now,
                "started": time(step.started_at.as_ref()),
            }]})
        }
        Progress::Step(step) => json!({"vertexes": [step_vertex(build, step)]}),
        Progress::Log(log) => json!({"logs": [{
            "vertex": vertex(build, log.step), "stream": if log.is_stderr { 2 } else { 1 },
            "data": BASE64_STANDARD.encode(&log.data), "timestamp": now,
        }]}),
        Progress::Warning(warning) => {
            let position = json!({"line": warning.line, "character": warning.column});
            let rule = Some(&warning.rule).filter(|rule| !rule.is_empty());
            let short = rule.map(|rule| format!("{rule}: {}", warning.message));
            let short = short.unwrap_or_else(|| warning.message.clone());
            json!({"warnings": [{
                "vertex": vertex(build, 0), "level": 1,
                "short": BASE64_STANDARD.encode(short),
                "range": [{"start": position, "end": position}],
            }]})
        }
        Progress::Archive(_)
        | Progress::CachedFiles(_)
        | Progress::Ssh(_)
        | Progress::Input(_)
        | Progress::Done(_) => {
            return None;
        }
    })
}

fn step_vertex(build: &str, step: &BuildStep) -> Value {
    let mut value = json!({"digest": vertex(build, step.number), "name": step.name});
    let is_over = !matches!(step.state(), State::Unspecified | State::Running);
    for (name, field, is_present) in [
        ("started", time(step.started_at.as_ref()), step.started_at.is_some()),
        ("completed", time(step.ended_at.as_ref()), is_over),
        ("cached", json!(true), step.state() == State::Cached),
        ("error", json!(step.error), !step.error.is_empty()),
    ] {
        if is_present {
            value[name] = field;
        }
    }
    value
}

fn time(stamp: Option<&Timestamp>) -> Value {
    stamp.map(time::rfc3339).into()
}

/// Returns a synthetic digest, which is how BuildKit identifies a step.
fn vertex(build: &str, step: u32) -> String {
    format!("sha256:{:x}", Sha256::digest(format!("{build}/{step}")))
}
