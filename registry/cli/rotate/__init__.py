"""`registry rotate`, which replaces a key of a running cluster (`encryption.md`, "Rotations").

Each rotation has three steps: all agents accept the new key, all use it, and all drop the old one.
Agents that are one step apart work together, and a step begins only when every agent has reported
the one before. So a rotation can stop anywhere. It never goes back.

`gossip.py`, `secrets.py` and `authority.py` have the steps. `rotation.py` stores the progress and
the files, and `agents.py` asks the cluster. `renewal.py` only renews certificates.
"""
