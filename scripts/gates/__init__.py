"""The release gate and the weekly run, which scripts/test.sh starts. Each of their sections is a function in release.sh or weekly.sh."""
