"""Runs whole agents on a virtual clock, with faults, from one seed. Start at `README.md`."""
