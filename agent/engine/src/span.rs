//! The `task` span, in which a container's start is logged. It has the debug level, so that it
//! appears only with a filter such as `[{stack=shop}]=debug`.

use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1::ContainerSpec;
use shoal_spawn::Blocking;
use tracing::Span;

/// Creates the span. For a standalone container, `service` is its name and `task` its ID.
pub(crate) fn task(spec: Option<&ContainerSpec>, service: &str, task: &str) -> Span {
    let stack = spec.and_then(|spec| spec.labels.get(STACK_LABEL)).map_or("", String::as_str);
    tracing::debug_span!("task", %stack, %service, %task)
}

/// Runs `work` on a blocking thread, in the current span.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Blocking<T> {
    let span = Span::current();
    shoal_spawn::blocking(move || {
        let _entered = span.enter();
        work()
    })
}
