"""The registry checks itself. `status`, the web UI, gauges and `ok-to-stop` show the findings.

Checks run on servers, and only when something asks. `core` lists those of the core; features and
plugins add theirs with `registry_self_checks`. A check that fails, or a server that does not
answer, is a finding too.
"""
