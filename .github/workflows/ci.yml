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
    name: ${{ matrix.name }}
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        # The runners have cgroup v2, so they need no virtual machine.
        include:
          - { name: Lint and unprivileged tests, runs: lint check }
          - { name: Tests 1/3, runs: tests, partition: 1/3 }
          - { name: Tests 2/3, runs: tests, partition: 2/3 }
          - { name: Tests 3/3, runs: tests, partition: 3/3 }
          - { name: iptables, runs: iptables }
          - { name: Package, runs: package }
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install stable --profile minimal --component clippy,rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          # All jobs compile the same dependencies. Only the first saves them, as it needs no root.
          shared-key: dependencies
          save-if: ${{ strategy.job-index == 0 && github.ref == 'refs/heads/main' }}
      - run: .ci/run ${{ matrix.runs }}
        env:
          PARTITION: ${{ matrix.partition }}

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
