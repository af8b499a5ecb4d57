# The programs for the jobs on GitHub Actions; in-debian.sh runs commands with them.
#
# The runners have Ubuntu, which lacks packages that the scripts unpack, such as Chromium and Debian's kernel. The counted instructions
# in scripts/bench/instructions.json also hold only for this compiler and this C library, and a release links the library that was tested.
FROM rust:1.95.0-bookworm
RUN rustup component add clippy rustfmt llvm-tools \
    && rustup target add aarch64-unknown-linux-gnu \
    && apt-get update --quiet \
    && apt-get install --quiet --yes --no-install-recommends nodejs python3-venv default-jdk-headless chromium \
    && git config --system --add safe.directory '*'
# Only the client. That of Debian 12 is too old for some releases of the runners' engine.
COPY --from=docker:28-cli /usr/local/bin/docker /usr/local/bin/
COPY --from=docker:28-cli /usr/local/libexec/docker/cli-plugins /usr/local/libexec/docker/cli-plugins
COPY --from=mambaorg/micromamba:2 /bin/micromamba /usr/local/bin/
