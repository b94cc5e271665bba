# syntax=docker/dockerfile:1
# check=skip=FromPlatformFlagConstDisallowed

FROM --platform=$BUILDPLATFORM tonistiigi/xx:1.4.0 AS xx
FROM --platform=$BUILDPLATFORM golang:1.22-alpine AS build
COPY --from=xx / /
WORKDIR /go/src
ARG TARGETPLATFORM TARGETVARIANT
ARG VERSION=v1.2.3
ARG LDFLAGS="-s -w -X main.version=${VERSION#v}"
RUN --mount=target=. --mount=target=/root/.cache,type=cache --network=none \
    CGO_ENABLED=0 xx-go build -ldflags "$LDFLAGS" -o /out/app ./cmd/app && xx-verify --static /out/app

FROM scratch
LABEL org.opencontainers.image.title="app" \
      org.opencontainers.image.description="An app, with \"quotes\"" \
      org.opencontainers.image.version='$VERSION'
ADD --checksum=sha256:24454f830cdb571e2c4ad15481119c43b3cafd48dd869a9b2945d1036d1dc68d \
    https://download.lan/ca.pem /etc/ssl/certs/ca-certificates.crt
COPY --link --from=build /out/app /app
STOPSIGNAL SIGINT
ENTRYPOINT ["/app"]
