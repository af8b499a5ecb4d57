# Fresh seeds, the fuzzers and the advisories find faults without a new commit. A failed section opens an issue, and blocks nothing.
# The release gate has a machine of its own, for its tests in real time. So main is known to be fit for a release.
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
        run: [release, weekly]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests build the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: docker pull emqx/emqx:5.8.9
      - run: .ci/in-debian.sh ./scripts/test.sh --${{ matrix.run }}
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: ${{ matrix.run }}
          path: |
            target/release-gate
            target/weekly
            fuzz/artifacts

  # A job of its own, so that the code of dependencies never runs with the right to write.
  report:
    needs: weekly
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      issues: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
      RUN: ${{ github.server_url }}/${{ github.repository }}/actions/runs/${{ github.run_id }}
    steps:
      - uses: actions/download-artifact@v7
        continue-on-error: true
        with:
          name: weekly
      - name: Open an issue if a section has failed
        run: |
          table=$(cat target/weekly/*/table.txt) || table="run failed before its end"
          grep --extended-regexp '^[^ ]+ +failed ' <<<"$table" || exit 0
          gh issue create --title "Findings of the weekly run of $(date +%F)" --body "$RUN has the logs."$'\n\n```\n'"$table"$'\n```'
