"""Parsers and formatters: durations, times, names, HCL and command-line flags."""
