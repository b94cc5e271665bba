# syntax=docker/dockerfile:1.7
ARG RUST_VERSION=1.89
ARG APP=server

FROM --platform=$BUILDPLATFORM rust:${RUST_VERSION}-slim-bookworm AS build
ARG APP
ARG TARGETARCH
WORKDIR /src
RUN --mount=type=bind,source=src,target=src \
    --mount=type=bind,source=Cargo.toml,target=Cargo.toml \
    --mount=type=cache,target=/src/target/,id=target-$TARGETARCH,sharing=locked \
    --mount=type=cache,target=/usr/local/cargo/registry/ \
    <<EOF
set -e
cargo build --locked --release
cp ./target/release/$APP /bin/server
EOF

FROM build AS test
RUN cargo test

FROM debian:bookworm-slim AS final
ARG UID=10001
RUN adduser \
    --disabled-password \
    --gecos "" \
    --uid "${UID}" \
    appuser
USER appuser
COPY --from=build --chown=$UID:0 --chmod=755 /bin/server /bin/
EXPOSE 8000/TCP
HEALTHCHECK --interval=5s --timeout=3s CMD ["/bin/server", "--check"]
CMD ["/bin/server"]
