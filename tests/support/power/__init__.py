"""Agents in virtual machines whose power can be cut: the campaign `power`.

images.py    the kernel, the initramfs and the disks
machines.py  the virtual machines and their network
fleet.py     a cluster of `registry init` on those machines
ledger.py    writes, the record of what was acknowledged, and the search for losses
"""
