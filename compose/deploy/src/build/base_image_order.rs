//! Orders builds by their base images. If a Dockerfile references an image that another job builds,
//! it uses that result instead of an older local or registry image.

use std::collections::{BTreeMap, BTreeSet};

use shoal_dockerfile::{Dockerfile, Kind, Origin, PlanOptions};
use shoal_proto::spec::image_name;

use super::Job;

/// The platforms that the building node may have. The client's own platform says nothing about it.
const NODE_PLATFORMS: [&str; 2] = ["linux/amd64", "linux/arm64"];

/// Makes each job depend on the jobs that build the images its Dockerfile references.
pub(super) fn add_dependencies<C>(jobs: &mut [Job<C>]) {
    let producers: BTreeMap<String, usize> = jobs
        .iter()
        .enumerate()
        .flat_map(|(number, job)| job.spec.tags.iter().map(move |tag| (tag.clone(), number)))
        .collect();
    for number in 0..jobs.len() {
        for name in referenced_images(&jobs[number]) {
            let Some(&producer) = producers.get(&image_name::with_default_tag(&name)) else {
                continue;
            };
            // Do not create a cycle. Images that reference each other must already exist.
            if producer != number && !depends_on(jobs, producer, number) {
                jobs[number].needs.entry(name).or_insert(producer);
            }
        }
    }
}

/// Returns whether job `start` depends on job `other`, directly or transitively.
fn depends_on<C>(jobs: &[Job<C>], start: usize, other: usize) -> bool {
    let mut seen = BTreeSet::new();
    let mut next = vec![start];
    while let Some(job) = next.pop() {
        next.extend(jobs[job].needs.values().copied().filter(|need| seen.insert(*need)));
    }
    seen.contains(&other)
}

/// Returns the images that the Dockerfile's target needs. Errors are ignored because the agent
/// reports them.
pub(crate) fn referenced_images<C>(job: &Job<C>) -> BTreeSet<String> {
    let spec = &job.spec;
    let Some(text) = &spec.dockerfile else { return BTreeSet::new() };
    let Ok(file) = Dockerfile::parse(&spec.dockerfile_name, text) else { return BTreeSet::new() };

    let mut images = BTreeSet::new();
    for node in NODE_PLATFORMS {
        let default = spec.platforms.is_empty().then(|| node.to_owned());
        for target in spec.platforms.iter().map(ToString::to_string).chain(default) {
            images.extend(images_for_platform(job, &file, node, target));
        }
    }
    images
}

fn images_for_platform<C>(
    job: &Job<C>,
    file: &Dockerfile,
    build_platform: &str,
    target_platform: String,
) -> BTreeSet<String> {
    let spec = &job.spec;
    let options = PlanOptions {
        target: Some(spec.target.clone()).filter(|target| !target.is_empty()),
        arguments: spec.args.clone().into_iter().collect(),
        build_platform: build_platform.to_owned(),
        target_platform,
        contexts: job.contexts.keys().chain(job.needs.keys()).cloned().collect(),
    };
    let Ok(plan) = file.plan(&options) else { return BTreeSet::new() };

    let mut images = BTreeSet::new();
    for &number in &plan.order {
        let copied = file.stages[number].instructions.iter().filter_map(|instruction| {
            match &instruction.kind {
                Kind::Copy(copy) => {
                    plan.origin(number, copy.from.as_deref()?, &instruction.location).ok()
                }
                _ => None,
            }
        });
        let origins = copied.chain([plan.stages[number].base.clone()]);
        images.extend(origins.filter_map(|origin| match origin {
            Origin::Image(name) => Some(name),
            Origin::Scratch | Origin::Stage(_) | Origin::Context(_) => None,
        }));
    }
    images
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::BuildSpec;

    use super::*;

    fn job(tag: &str, dockerfile: &str) -> Job<()> {
        let spec = BuildSpec {
            dockerfile: Some(dockerfile.to_owned()),
            tags: vec![image_name::with_default_tag(tag)],
            args: [("BASE".to_owned(), "app".to_owned())].into(),
            ..BuildSpec::default()
        };
        Job::new(tag.to_owned(), spec, BTreeMap::new())
    }

    #[test]
    fn order_does_not_depend_on_the_platform_of_the_client() {
        let base = |tag| job(tag, "FROM busybox\n");
        let mut jobs =
            [job("app", "FROM base:$TARGETARCH\n"), base("base:amd64"), base("base:arm64")];
        add_dependencies(&mut jobs);
        assert_eq!(jobs[0].needs.len(), 2);
    }

    #[test]
    fn base_images_are_built_first() {
        let mut jobs = [
            job("cleanup", "ARG BASE\nFROM $BASE\nCOPY --from=tools:latest /x /\n"),
            job("app", "FROM busybox\n"),
            job("tools", "FROM app:latest AS a\nFROM cleanup AS unused\nFROM a\n"),
            job("one", "FROM two\n"),
            job("two", "FROM one\n"),
        ];
        add_dependencies(&mut jobs);
        let needs = |number: usize| {
            let needs = jobs[number].needs.iter().map(|(name, job)| format!("{name} {job}"));
            needs.collect::<Vec<_>>().join(", ")
        };
        assert_eq!([0, 1, 2].map(needs), ["app 1, tools:latest 2", "", "app:latest 1"]);
        assert_eq!([3, 4].map(needs), ["two 4", ""]);
    }
}
