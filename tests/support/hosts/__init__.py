"""Debian hosts with real systemd, on which the campaign `hosts` follows the manual.

`lab.sh` boots the hosts, and `lab.py` runs commands on them. `installation.py` installs a cluster
by `install.md`. `tools.docs.blocks.recipe` takes a block from its page. Start with
`tests/hosts/test_install.py`.
"""
