"""Keeps two clusters, or two copies of one server, from using the same log in an engine.

`names` maps a cluster's name to its log, and `bindings` ties each server id to one data directory.
Servers without data start in `bootstrap`, which creates a log or performs a `takeover` of an
existing log. After a manual recovery, `abandoned_log` closes the former log.
"""
