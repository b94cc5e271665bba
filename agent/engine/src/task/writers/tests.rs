//! A table of the tasks that a starting task waits for.

use shoal_proto::Timestamp;

use super::*;

/// Parses `SERVICE.SLOT DATA [FLAG...]`. The data is mounted at `/d`, and the task runs since second 10.
fn writer(text: &str) -> Writer {
    let words: Vec<&str> = text.split(' ').collect();
    let has = |flag: &str| words[2..].contains(&flag);
    let (service, slot) = words[0].split_once('.').unwrap();

    let mut task = Task {
        id: words[0].to_owned(),
        service_id: service.to_owned(),
        service_name: service.to_owned(),
        slot: slot.parse().unwrap(),
        job_iteration: u64::from(has("rerun")),
        ..Task::default()
    };
    task.set_desired_state(if has("stopping") { TaskState::Shutdown } else { TaskState::Running });
    let targets = Vec::from_iter(has("dropped").then(|| "/d".to_owned()));
    task.departure =
        (has("removed") || has("dropped")).then(|| Departure { all: has("removed"), targets });

    let (state, seconds) = match (has("ended-earlier"), has("ended-later")) {
        (true, _) => (TaskState::Shutdown, 5),
        (_, true) => (TaskState::Shutdown, 15),
        _ => (TaskState::Running, 10),
    };
    let status = TaskStatus {
        state: state.into(),
        since: Some(Timestamp { seconds, nanos: 0 }),
        container_id: task.id.clone(),
        exclusive_mounts: Vec::from_iter(has("VOLUME").then(|| "/d".to_owned())),
        ..TaskStatus::default()
    };
    let data = Data {
        name: words[1].to_owned(),
        target: "/d".to_owned(),
        is_shared: has("shared"),
        is_external: has("external"),
        is_on_shared_storage: has("nfs"),
    };
    Writer { task, status, data: vec![data] }
}

#[test]
fn task_waits_only_for_a_writer_that_it_takes_over_from() {
    let cases: &[(&str, &[&str], Option<&str>)] = &[
        // Start-first updates, replicas and the runs of a job.
        ("db.1 data VOLUME", &["db.1 data"], Some("db.1")),
        ("db.1 data VOLUME external", &["db.1 data external"], Some("db.1")),
        ("db.1 data VOLUME", &["db.1 data ended-later"], None),
        ("db.1 data VOLUME nfs", &["db.1 data nfs"], None),
        ("web.1 uploads", &["web.1 uploads"], None),
        ("db.1 data VOLUME", &["db.2 data stopping"], None),
        ("job.1 data rerun VOLUME", &["job.1 data"], None),
        ("job.1 data rerun", &["job.1 data stopping"], Some("job.1")),
        // Another service takes over, even before the old task is told to stop.
        ("gis.1 data", &["db.1 data removed"], Some("db.1")),
        ("gis.1 data", &["db.1 data dropped"], Some("db.1")),
        ("db.1 data dropped", &["gis.1 data"], Some("gis.1")),
        ("gis.1 /srv/db/18", &["db.1 /srv/db removed"], Some("db.1")),
        ("gis.1 /srv/db2", &["db.1 /srv/db removed"], None),
        ("gis.1 data", &["db.1 data.slot2 removed"], None),
        ("gis.1 data", &["gis.1 other", "db.1 data dropped"], Some("db.1")),
        // A rollback returns to a service that wrote to the data earlier.
        ("db.1 data", &["db.1 data ended-earlier", "gis.1 data removed"], Some("gis.1")),
        // Declared sharing.
        ("web.1 uploads", &["worker.1 uploads stopping"], None),
        ("web.1 uploads", &["web.1 uploads ended-later", "worker.1 uploads removed"], None),
        ("web.1 uploads shared", &["worker.1 uploads removed"], None),
        ("web.1 media external", &["worker.1 media external removed"], None),
        ("gis.1 data external VOLUME", &["db.1 data external removed"], Some("db.1")),
    ];
    for (new, others, expected) in cases {
        let others: Vec<Writer> = others.iter().map(|text| writer(text)).collect();
        let blocker = writer(new).find_blocker(&others).map(|blocker| blocker.task_id);
        assert_eq!(blocker.as_deref(), *expected, "{new}");
    }
}
