# Builds the files of a release for its tag, and publishes nothing. The release gate has run before the tag, and in another checkout,
# so release.sh does not find its result here.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  files:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # .github/actions/prepare has the reasons.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --cgroupns=host --volume /var/lib/docker
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: ./scripts/release.sh --guided
      - uses: actions/upload-artifact@v4
        with:
          name: tidegate-${{ github.ref_name }}
          path: target/release-files
          if-no-files-found: error
