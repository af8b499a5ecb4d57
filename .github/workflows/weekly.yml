# The release gate, and the fuzzers. Fresh seeds and new advisories find faults without a new commit.
name: weekly

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: .ci/in-debian.sh ./scripts/test.sh --release
      - run: .ci/in-debian.sh ./scripts/fuzz.sh 60
        if: ${{ !cancelled() }}
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: release-gate
          path: |
            target/release-gate
            fuzz/artifacts
