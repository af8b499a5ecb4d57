# The scenarios with real EMQX, in its official images. A new release of EMQX can break them without a commit here.
name: emqx

on:
  schedule:
    - cron: "47 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  emqx:
    strategy:
      fail-fast: false
      matrix:
        # 5.8.9 is the last release that forms a cluster without a licence. The tag 6 is the newest 6.x, which runs as one node.
        version: ["5.8.9", "6"]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      EMQX_IMAGE: emqx/emqx:${{ matrix.version }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: docker pull "$EMQX_IMAGE"
      - run: .ci/in-debian.sh env EMQX_IMAGE="$EMQX_IMAGE" ./scripts/testbed.sh emqx --basetemp=/tmp/emqx
      # Only root can read them.
      - run: sudo chmod --recursive a+rX /tmp/emqx
        if: failure()
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: emqx-${{ matrix.version }}
          path: /tmp/emqx/**/*.log
