"""The commands, one module per family. `registry.cli.table` has their names."""
