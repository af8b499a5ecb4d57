#!/usr/bin/env python3
"""Counts instructions, and compares them with instructions.json. --help has the details."""

import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from testbed.bench.instructions import main

main()
