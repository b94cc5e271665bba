use super::*;

fn plan(text: &str, options: &PlanOptions) -> Result<Plan, String> {
    let file = Dockerfile::parse("Dockerfile", text).unwrap();
    file.plan(options).map_err(|errors| errors.to_string())
}

fn target(name: &str) -> PlanOptions {
    PlanOptions { target: Some(name.to_owned()), ..PlanOptions::default() }
}

const FILE: &str = "\
FROM alpine AS Tools
ONBUILD COPY --from=0 /a /
FROM scratch AS unused
FROM tools AS build
RUN --mount=from=tools,target=/t /t/make
FROM debian AS test
COPY --from=build /a /
FROM scratch
COPY --from=build /a /
COPY --from=nginx:1 /b /
";

#[test]
fn plans_only_required_stages() {
    let last = plan(FILE, &PlanOptions::default()).unwrap();
    assert_eq!((last.target, &last.order[..]), (4, &[0, 2, 4][..]));
    assert_eq!(last.stages[2].base, Origin::Stage(0));
    assert_eq!(last.stages[4].dependencies, BTreeSet::from([2]));
    assert_eq!(plan(FILE, &target("TEST")).unwrap().order, [0, 2, 3]);
    assert_eq!(plan(FILE, &target("1")).unwrap().order, [1]);
    let error = plan(FILE, &target("biuld")).unwrap_err();
    assert!(
        error.contains("\"biuld\" (did you mean build?): expected build, test, tools"),
        "{error}"
    );
}

#[test]
fn named_context_overrides_stage_or_image() {
    let contexts = ["build", "nginx:1"].map(str::to_owned).into();
    let plan = plan(FILE, &PlanOptions { contexts, ..PlanOptions::default() }).unwrap();
    assert!(plan.stages[2].is_replaced && plan.stages[2].dependencies.is_empty());
    assert_eq!(plan.order, [2, 4]);
    let file = Dockerfile::parse("Dockerfile", FILE).unwrap();
    for name in ["nginx:1", "docker.io/library/nginx:1"] {
        let origin = plan.origin(4, name, &file.stages[4].location);
        assert_eq!(origin, Ok(Origin::Context("nginx:1".to_owned())), "{name}");
    }
}

#[test]
fn name_resolves_to_nearest_earlier_stage() {
    let text = "FROM a AS x\nFROM x AS x\nFROM x AS y\nFROM c AS x\nFROM y\n";
    let plan = plan(text, &PlanOptions::default()).unwrap();
    assert_eq!(plan.order, [0, 1, 2, 4]);
    assert_eq!(plan.stages[3].base, Origin::Image("c".to_owned()));
}

#[test]
fn rejects_self_and_forward_references() {
    for (text, message) in [
        ("FROM a AS x\nCOPY --from=x /a /\n", "Dockerfile:2:1: stage refers to itself"),
        ("FROM a\nCOPY --from=0 /a /\n", "Dockerfile:2:1: stage refers to itself"),
        ("FROM a\nCOPY --from=7 /a /\n", "Dockerfile:2:1: stage 7 does not exist"),
        (
            "FROM a AS x\nRUN --mount=from=y,target=/y a\nFROM a AS y\nCOPY --from=x /a /\n",
            "Dockerfile:2:1: stage 1 is defined later",
        ),
    ] {
        let error = plan(text, &PlanOptions::default()).unwrap_err();
        assert!(error.starts_with(message), "{error}");
    }
}

#[test]
fn from_expands_global_and_platform_args() {
    let text = "ARG TAG=1\nARG BASE=debian:$TAG\nARG EMPTY\nFROM --platform=$BUILDPLATFORM $BASE-$TARGETARCH$TARGETVARIANT\n";
    let options = PlanOptions {
        arguments: [("TAG".to_owned(), "2".to_owned())].into(),
        build_platform: "linux/amd64".to_owned(),
        target_platform: "linux/arm/v7".to_owned(),
        ..PlanOptions::default()
    };
    let stage = &plan(text, &options).unwrap().stages[0];
    assert_eq!(stage.base, Origin::Image("debian:2-armv7".to_owned()));
    assert_eq!(stage.platform.as_deref(), Some("linux/amd64"));
    let error = plan("ARG BASE\nFROM $BASS\n", &options).unwrap_err();
    assert!(error.starts_with("Dockerfile:2:6: $BASS has no value"), "{error}");
}
