"""Faults of real processes, networks, disks and clocks, for `cluster/test_real_faults.py`."""
