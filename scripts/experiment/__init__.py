"""Shared code of the experiments: processes, time series and charts. Needs only Python's standard library."""
