#!/usr/bin/env python3
"""Runs `tools/bench/run compare` with the same arguments."""

import os
import sys

run = os.path.join(os.path.dirname(os.path.realpath(__file__)), "run")
os.execv(run, [run, "compare", *sys.argv[1:]])
