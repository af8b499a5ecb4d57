# Publishes a tag: a release with the files for x86-64 and arm64, and the image ghcr.io/OWNER/NAME for both.
# The release gate has run before the tag, and in another checkout, so release.sh does not find its result here.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  files:
    strategy:
      matrix:
        include:
          - architecture: x86_64
            build: --guided
            test: ""
          # Cross-compiled, as in the release gate.
          - architecture: aarch64
            build: --arm64
            test: --arm64
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests build the last release.
          fetch-depth: 0
          persist-credentials: false
      - name: The tag is the version in Cargo.toml
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: ./.github/actions/prepare
      - run: .ci/in-debian.sh ./scripts/release.sh ${{ matrix.build }} --out target/release-files
      - run: .ci/in-debian.sh ./scripts/package/test-release.sh ${{ matrix.test }} --files target/release-files
      - uses: actions/upload-artifact@v6
        with:
          name: files-${{ matrix.architecture }}
          path: target/release-files
          if-no-files-found: error

  # A job of its own, so that the code of dependencies never runs with the right to publish.
  publish:
    needs: files
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          pattern: files-*
          path: target
      - run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
      - run: ./scripts/package/publish.sh target/files-x86_64 target/files-aarch64
