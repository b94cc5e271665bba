//! Tests each progress format against one sample build.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shoal_proto::api::time::timestamp;
use shoal_proto::v1::build_step::State;
use shoal_proto::v1::{BuildLog, BuildStep, BuildWarning};

use super::*;

fn at(seconds: f64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs_f64(seconds)
}

/// Creates a step event with start and end times in seconds. An end of 0 means unfinished.
fn step(number: u32, name: &str, state: State, (start, end): (f64, f64)) -> Progress {
    let stamp = |time| Some(timestamp(at(time)));
    Progress::Step(BuildStep {
        number,
        name: name.to_owned(),
        state: state.into(),
        started_at: stamp(start),
        ended_at: stamp(end).filter(|_| end > 0.0),
        ..BuildStep::default()
    })
}

fn log(step: u32, text: &str) -> Progress {
    Progress::Log(BuildLog { step, data: text.into(), is_stderr: false })
}

/// Returns the sample build's events and their arrival times.
fn sample_events() -> Vec<(f64, Progress)> {
    let failed = step(3, "[build 2/3] RUN make", State::Failed, (1.0, 3.5));
    let Progress::Step(failed) = failed else { panic!("expected a step") };
    let failed = BuildStep { error: "exit code 2".to_owned(), ..failed };
    let pull = step(1, "[build 1/3] FROM busybox", State::Running, (0.0, 0.0));
    let Progress::Step(pull) = pull else { panic!("expected a step") };
    let pull = BuildStep { current_bytes: 1 << 20, total_bytes: 3 << 20, ..pull };
    vec![
        (0.0, step(1, "[build 1/3] FROM busybox", State::Running, (0.0, 0.0))),
        (0.5, Progress::Step(pull)),
        (1.0, step(1, "[build 1/3] FROM busybox", State::Done, (0.0, 1.0))),
        (1.0, step(2, "[run 2/2] WORKDIR /app", State::Cached, (1.0, 1.0))),
        (1.0, step(3, "[build 2/3] RUN make", State::Running, (1.0, 0.0))),
        (1.25, log(3, "cc -c a.c\ncc -c ")),
        (2.0, log(3, "b.c\n\x1b[31mb.c:1: no\x1b[0m")),
        (2.0, step(4, "[other 2/2] RUN sleep 9", State::Running, (1.5, 0.0))),
        (3.5, Progress::Step(failed)),
        (3.5, step(4, "[other 2/2] RUN sleep 9", State::Canceled, (1.5, 3.5))),
    ]
}

fn replay(until: usize) -> (Steps, Vec<String>) {
    let (mut steps, mut begun) = (Steps::new(vec![String::new()]), Vec::new());
    let mut shown = Vec::new();
    for (time, event) in sample_events().into_iter().take(until) {
        shown.extend(plain::lines(&mut steps, &mut begun, (0, &event), at(time)));
    }
    (steps, shown)
}

#[test]
fn plain_prints_one_line_per_event() {
    let expected = "\
#1 [build 1/3] FROM busybox
#1 DONE 1.0s
#2 [run 2/2] WORKDIR /app
#2 CACHED
#3 [build 2/3] RUN make
#3 0.250 cc -c a.c
#3 1.000 cc -c b.c
#4 [other 2/2] RUN sleep 9
#3 2.500 b.c:1: no
#3 ERROR: exit code 2
#4 CANCELED";
    assert_eq!(replay(usize::MAX).1.join("\n"), expected);
}

fn render(until: usize, time: f64, size: (usize, usize), is_final: bool) -> String {
    let lines = tty::render(&replay(until).0, at(0.0), at(time), size, is_final);
    lines.into_iter().map(|line| line.text + "\n").collect()
}

#[test]
fn tty_shows_output_only_while_step_runs() {
    let first = "\
[+] Building 0.5s (0/1)
 => [build 1/3] FROM bus… 1MiB of 3MiB  0.5s
";
    assert_eq!(render(2, 0.5, (44, 25), false), first);
    let running = "\
[+] Building 2.2s (2/4)
 => [build 1/3] FROM busybox            1.0s
 => CACHED [run 2/2] WORKDIR /app       0.0s
 => [build 2/3] RUN make                1.2s
 => => # cc -c a.c
 => => # cc -c b.c
 => [other 2/2] RUN sleep 9             0.7s
";
    assert_eq!(render(8, 2.2, (44, 25), false), running);
    let low = "\
[+] Building 2.2s (2/4)
 => CACHED [run 2/2] WORK… 0.0s
 => [build 2/3] RUN make   1.2s
 => [other 2/2] RUN sleep… 0.7s
";
    assert_eq!(render(8, 2.2, (31, 5), false), low);
    let end = "\
[+] Building 3.5s (4/4) FAILED
 => [build 1/3] FROM busybox            1.0s
 => CACHED [run 2/2] WORKDIR /app       0.0s
 => ERROR [build 2/3] RUN make          2.5s
 => CANCELED [other 2/2] RUN sleep 9    2.0s
";
    assert_eq!(render(usize::MAX, 3.5, (44, 3), true), end);
}

#[test]
fn rawjson_matches_buildkit_format() {
    let now = timestamp(at(2.0));
    let record = |event: &Progress| json::buildkit_event("", event, &now).unwrap();
    let done = record(&step(1, "FROM a", State::Cached, (0.0, 1.0)));
    let vertex = &done["vertexes"][0];
    assert_eq!(vertex["name"], "FROM a");
    assert_eq!(
        (&vertex["cached"], &vertex["completed"]),
        (&true.into(), &"1970-01-01T00:00:01Z".into())
    );
    let output = record(&log(1, "hi\n"));
    assert_eq!(
        (&output["logs"][0]["vertex"], &output["logs"][0]["data"]),
        (&vertex["digest"], &"aGkK".into())
    );
    let warning = BuildWarning { rule: "Rule".to_owned(), line: 4, ..BuildWarning::default() };
    let warning = record(&Progress::Warning(warning));
    assert_eq!(warning["warnings"][0]["range"][0]["start"]["line"], 4);
    assert_eq!(json::native_event("web", &log(1, "hi\n"))["build"], "web");
}
