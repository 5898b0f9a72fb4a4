"""Drains and weights, which an operator sets and which outlive registrations (docs/traffic.md).

They are applied when the catalog is written, so every read, view, datacenter and client of Consul
sees them in the ordinary fields, at no cost. The record of an instance has the effective values,
and beside them its `Adjustment` and what was registered (`registry.values.steering`). The catalog
keeps that adjustment through registrations. This feature sets it: when a drain or a weight changes,
and in the command in which an instance appears or moves.

    storage      the records, and their limits
    matching     the instances of a target, and the drains and the weight of an instance
    state        the commands, the listener and the queries; start here
    leader       ends drains that have expired
    endpoints    `/v1/drains` and `/v1/weights`
    for_plugins  `api.drains`
"""
