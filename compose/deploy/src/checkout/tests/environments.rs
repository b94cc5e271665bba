//! Tests of how the builds of one commit compare between stacks, and of what a preview changes.

use super::*;

fn parse(name: &str, additions: &Additions, files: &[(&str, &str)]) -> (Checkout, Stack) {
    let settings = StackSource { directory: absolute(ROOT, "deploy"), ..StackSource::default() };
    Checkout::parse(name, settings, additions, archive(files), None).unwrap()
}

fn parts(name: &str, keys: &str, file: (&str, &str)) -> build_parts::Parts {
    let compose = format!("services: {{web: {{build: {{context: ../app, {keys}}}}}}}");
    let files = [file, (BUILT.0, &compose), DOCKERFILE];
    let (checkout, stack) = parse(name, &Additions::default(), &files);
    let mut jobs = crate::build::jobs(&checkout, &stack, &Vec::from_iter(&stack.builds)).unwrap();
    ListedJob::new(&checkout.tree, jobs.remove(0)).unwrap().parts
}

#[test]
fn builds_of_two_stacks_differ_only_in_what_reaches_the_image() {
    let same = ("app/main", "1");
    for (keys, file, expected) in [
        ("args: [A=1]", same, ""),
        ("args: [A=1], tags: [other], cache_from: [other]", same, ""),
        ("args: [A=2]", same, "argument A"),
        ("args: [A=1, 'B=${COMPOSE_PROJECT_NAME}'], target: x", same, "argument B, target"),
        ("args: [A=1], platforms: [linux/arm64], labels: [a=b]", same, "label a, platforms"),
        ("args: [A=1], network: none", same, "other settings"),
        ("args: [A=1]", ("app/main", "2"), "files"),
    ] {
        let (staging, production) =
            (parts("staging", "args: [A=1]", same), parts("shop", keys, file));
        assert_eq!(build_parts::differences(&staging, &production).join(", "), expected, "{keys}");
    }
}

#[test]
fn preview_has_its_own_file_address_and_image_names() {
    let files = [
        (BUILT.0, "services: {web: {build: ../app, image: shop-web}, worker: {image: shop-web}}"),
        ("deploy/compose.preview.yaml", "services: {web: {command: [$SHOAL_PREVIEW_URL]}}"),
        DOCKERFILE,
    ];
    let preview = Additions {
        preview_host: "a.test".into(),
        preview_url: "https://a.test".into(),
        ..Additions::default()
    };

    for (additions, image) in [(Additions::default(), "shop-web"), (preview, "own-web:latest")] {
        let (_, stack) = parse("own", &additions, &files);
        let specs = Vec::from_iter(stack.spec.services.iter().flat_map(|service| &service.spec));
        assert!(specs.iter().all(|spec| spec.task().container().image.starts_with(image)));
        assert!(stack.builds[0].spec.tags[0].starts_with(image));
        let has_url = specs.iter().any(|spec| spec.task().container().args == ["https://a.test"]);
        assert_eq!(has_url, additions.is_preview());
    }
}

#[test]
fn preview_builds_on_its_own_base_image() {
    let compose = "services: {base: {build: ../app, image: acme/base}, \
                   web: {build: {context: ../app, dockerfile_inline: FROM acme/base}}}";
    let preview = Additions { preview_host: "a.test".into(), ..Additions::default() };
    let (checkout, stack) = parse("own", &preview, &[(BUILT.0, compose), DOCKERFILE]);

    let jobs = crate::build::jobs(&checkout, &stack, &Vec::from_iter(&stack.builds)).unwrap();
    assert_eq!(jobs[jobs[1].needs["acme/base"]].spec.tags, ["own-base:latest"]);
}
