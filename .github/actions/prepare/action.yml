# The jobs run in a container of Debian, because the scripts unpack its packages. The image also fixes the compiler, on which the lints and
# the counted instructions depend. It is privileged for the tests' network namespaces, and for a Docker engine of its own.
name: prepare
description: Provides what the scripts do not fetch themselves

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - run: .ci/prepare-container.sh
      shell: bash
