name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    # New advisories can affect unchanged code.
    - cron: "17 5 * * 1"

permissions:
  contents: read

jobs:
  test:
    name: Lint and test
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install stable --profile minimal --component clippy,rustfmt
      - run: .ci/run

  advisories:
    name: RustSec advisories
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
