name: prepare
description: Prepares a runner for .ci/in-debian.sh

runs:
  using: composite
  steps:
    # GitHub only promises 14 GB, which the builds and the unpacked programs can exceed.
    - name: Make room
      run: sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet /usr/share/swift
      shell: bash
    # Ubuntu denies them to all users but root, and some tests run as another user.
    - name: Allow user namespaces
      run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      shell: bash
    - name: Build the image with Debian's programs
      run: docker build --tag tidegate-ci .ci
      shell: bash
