"""What version 1.0 had in its state and its log, and this version has not: releases as keys.

`names` lists it, and has the rules. `reports` applies the one command that programs still send
during an upgrade. The package can go when upgrades from 1.0 are no longer supported.
"""
