services:
  one:
    build: {context: ., additional_contexts: {other: service:two}}
  two:
    build: {context: ., additional_contexts: {other: service:one}}
  three:
    image: three@sha256:0000000000000000000000000000000000000000000000000000000000000000
    build:
      context: .
      isolation: hyperv
      network: a/b
      platforms: [linux, /arm64]
      secrets: [kept]
  four:
    image: four
    pull_policy: build
secrets:
  kept: {external: true}
