# The search, the fuzzers and the advisories find faults without a new commit. The release gate has a machine of its own, for its tests in real time.
name: weekly

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  weekly:
    strategy:
      fail-fast: false
      matrix:
        run: [release, search]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests build the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      # For the section `emqx`.
      - run: docker pull emqx/emqx:5.8.9
        if: matrix.run == 'release'
      - run: .ci/in-debian.sh ./scripts/test.sh --${{ matrix.run }}
      - run: .ci/in-debian.sh ./scripts/fuzz.sh 60
        if: ${{ !cancelled() && matrix.run == 'search' }}
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: ${{ matrix.run }}
          path: |
            target/release-gate
            target/search
            fuzz/artifacts
