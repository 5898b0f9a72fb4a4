"""Overrides: drains, weights, tags and metadata that outlive registrations (docs/traffic.md).

They are applied when the catalog is written, so every read, view, datacenter and client of Consul
sees them in the ordinary fields, at no cost. The record of an instance has the effective values,
and beside them its `Adjustment` and what was registered (`registry.values.overrides`). The catalog
keeps that adjustment through registrations. This feature sets it: when an override changes, and in
the command in which an instance appears or moves.

    storage      the records, and their limits
    matching     the instances of a target, and the adjustment of an instance
    state        the commands, the listener and the query; start here
    leader       removes overrides that have expired
    endpoints    `/v1/overrides`
    for_plugins  `api.overrides`
"""
