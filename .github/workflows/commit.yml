# The commit gate. Beside it, a short job finds the usual mistakes sooner, and another one checks the code with the oldest Rust.
name: commit

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The runner's own Rust changes by itself, and a new clippy would fail pull requests that are not its cause.
      - name: Install the compiler of the gate
        run: |
          version=$(sed -n 's/^FROM rust:\([0-9.]*\)-.*/\1/p' .ci/Dockerfile)
          rustup toolchain install "${version:?}" --profile minimal --component clippy,rustfmt --no-self-update
          rustup default "$version"
      - run: cargo fmt --all --check
      - run: cargo fmt --manifest-path fuzz/Cargo.toml --check
      - uses: Swatinem/rust-cache@v2
        with:
          # Pull requests read the cache of main. Their own would only push it out.
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: ./scripts/test.sh clippy
      # With CI=true, a test that is skipped for lack of privileges would fail this job. The gate runs those.
      - run: env --unset=CI ./scripts/test.sh units integration

  # The same check as the section `oldest` of the release gate.
  oldest:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the compiler that Cargo.toml names as the oldest
        run: |
          version=$(sed -n '/^rust-version = /{s/[^0-9.]//gp;q}' Cargo.toml)
          rustup toolchain install "${version:?}" --profile minimal --no-self-update
          rustup default "$version"
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: cargo check --locked --workspace --all-targets --features simulation

  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: .ci/in-debian.sh .ci/run
