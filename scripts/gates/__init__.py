"""The release gate, which `scripts/test.sh --release` starts. Each of its sections is a function in release.sh.

plan has their order, runner runs them, and record keeps their results for one commit.
"""
