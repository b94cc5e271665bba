name: Acceptance

# These tests take hours, so they do not run for each change.
on:
  schedule:
    - cron: "43 1 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  acceptance:
    name: Acceptance tests
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The default catalog of templates, at the commit in agent/src/api/templates.rs.
      - uses: actions/checkout@v5
        with:
          repository: Dokploy/templates
          ref: 285e667c68668c7774cb0dc9d11216563210f254
          path: target/catalog
          persist-credentials: false
      - run: rustup toolchain install stable --profile minimal
      # Installs the current Docker clients and other third-party programs.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make acceptance
        env:
          # A test that cannot run fails, unless .ci/allowed-skips lists it.
          SHOAL_REQUIRE_PRIVILEGED: 1
          SHOAL_TEST_CATALOG: ${{ github.workspace }}/target/catalog
          CARGO_INCREMENTAL: 0
