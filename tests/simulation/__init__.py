"""Runs whole agents on a virtual clock, with faults, from one seed. Start at `README.md`."""

from registry import builtins

builtins.register_state()
