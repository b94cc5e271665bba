# Builds the dependencies in a separate layer. The final image contains only the binary.
FROM rust AS builder
RUN apt-get update && apt-get install -y --no-install-recommends librust-itoa-dev
ENV CARGO_HOME=/usr/local/cargo
COPY config.toml $CARGO_HOME/
WORKDIR /app
COPY manifest.toml Cargo.toml
RUN mkdir src && echo 'fn main() {}' >src/main.rs && cargo build --release && rm -r src
COPY src src
RUN touch src/main.rs && cargo build --release && strip target/release/app

FROM debian AS runtime
ARG UID=10001
RUN useradd --no-create-home --shell /sbin/nologin --uid "${UID}" appuser
COPY --from=builder --chown=appuser:appuser /app/target/release/app /usr/local/bin/app
LABEL org.opencontainers.image.title="an app" org.opencontainers.image.licenses=MIT
USER appuser
ENV RUST_LOG=info
ENTRYPOINT ["/usr/local/bin/app"]
