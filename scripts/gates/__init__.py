"""The release gate and the search, which scripts/test.sh starts. Each of their sections is a function in release.sh."""
