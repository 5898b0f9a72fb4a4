"""Faults of real processes, networks, disks and clocks, for `test_real_faults.py`."""
