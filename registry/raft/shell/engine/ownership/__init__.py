"""Which cluster, and which data directories, may use a log.

`names` leads from a cluster's name to its log, and `bindings` ties each server id to one directory.
Blank servers start in `founding`, which creates a log or performs a `takeover`. After a manual
recovery, `abandoning` closes the former log.
"""
