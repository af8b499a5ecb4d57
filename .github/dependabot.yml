# Monthly and in groups, because each pull request runs the commit gate.
# The image in .ci/Dockerfile is left out: the counted instructions hold only for its compiler.
version: 2

updates:
  - package-ecosystem: cargo
    # Together, because the fuzz targets must have the libraries that ship.
    directories: ["/", "/fuzz"]
    # Only versions that the manifests allow. A changed manifest would leave the other lock file stale, and a breaking update needs a person.
    # Ignoring "semver-major" instead would still let 0.12 become 0.13.
    versioning-strategy: lockfile-only
    schedule:
      interval: monthly
    commit-message:
      prefix: deps
    groups:
      crates:
        patterns: ["*"]
    # Pinned on purpose; the manifests and deny.toml have the reasons.
    ignore:
      - dependency-name: bincode
      - dependency-name: chitchat
      - dependency-name: idna_adapter

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    commit-message:
      prefix: ci
    groups:
      actions:
        patterns: ["*"]
