"""Plain values that several layers share: the objects of the API, durations and quoted texts.

Each value is defined here once. The package imports no other layer, so every layer may import it.
Records are stored and sent under the names of their fields: a new field needs a default, and a
field is never renamed.

The modules at this level hold the records; start with `catalog`. The folders hold the rest:

- `text`: parsers and formatters.
- `fields`: annotations of fields, and decoding by type.
- `sizes`: size limits.
- `health`: conclusions from checks.
- `encryption`: descriptions of certificates and gossip keys.
- `wire`: conventions between agents.
- `telemetry`: events and measurements.
"""
