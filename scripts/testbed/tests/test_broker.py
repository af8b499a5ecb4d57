"""The part of the broker's start that depends on how Python was built."""

import contextlib
import os

import pytest

from ..broker import _raise_backlog


def test_the_backlog_needs_no_function_that_the_python_of_conda_lacks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    # A broker starts despite this error.
    with contextlib.suppress(OSError):
        _raise_backlog(os.getpid())
