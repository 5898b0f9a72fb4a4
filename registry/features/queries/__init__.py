"""Prepared queries: stored searches for services, with templates and failover.

definitions  the record of a query
validation   checks a definition before it is stored
templates    inserts a requested name into a template
state        tables, commands and queries; start here
access       the permissions that they need
execution    runs a query on an agent, with failover to other datacenters
endpoints    `/v1/query`
lookup       the instances for `NAME.query.consul`
"""
