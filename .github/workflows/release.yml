name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    name: Build
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag matches the version
        run: |
          . scripts/common.sh
          [ "$GITHUB_REF_NAME" = "v$(shoal_version)" ] || fail "Cargo.toml has version $(shoal_version)"
      # No cache is used, so that other runs cannot influence a release.
      - name: Build and sign
        run: |
          [ -n "$PRIVATE_KEY" ] || { echo "set the secret RELEASE_SIGNING_KEY" >&2; exit 1; }
          (umask 077 && printenv PRIVATE_KEY >"$SHOAL_SIGNING_KEY")
          env -u PRIVATE_KEY make release
        env:
          PRIVATE_KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
          SHOAL_SIGNING_KEY: ${{ runner.temp }}/signing-key.pem
          SHOAL_RELEASE_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/v{version}
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  install:
    name: Install on ${{ matrix.runner }}
    needs: build
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist
          path: dist
      - name: Write the published key
        run: printenv PUBLIC_KEY >release-key.pem
        env:
          PUBLIC_KEY: ${{ vars.RELEASE_PUBLIC_KEY }}
      - name: Install the client and load a project
        run: |
          sh dist/get-shoal.sh --release-key release-key.pem --client --prefix "$PWD/client" dist
          echo 'services: {web: {image: nginx}}' >compose.yml
          client/bin/ctl stack config -f compose.yml
      - name: Install and start a node
        if: runner.os == 'Linux'
        run: |
          sudo sh dist/get-shoal.sh --release-key release-key.pem dist
          sudo systemctl start shoal
          sudo ctl node check

  publish:
    name: Create a draft release
    needs: install
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist
          path: dist
      - run: >-
          gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag
          --prerelease="$IS_PRERELEASE" --title "Shoal ${GITHUB_REF_NAME#v}"
          --notes-file dist/RELEASE-NOTES.md
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
          IS_PRERELEASE: ${{ contains(github.ref_name, '-') }}
