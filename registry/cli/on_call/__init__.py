"""The commands for an incident: `status`, `health`, `why`, `timeline`, `drain` and `weight`.

They print the most urgent fact first, use stale data if there is no leader, and say what they could
not see. `reader` asks the agent, `capacity` reads instances and services, and `screen` formats
text that other users have written. Each other module is a command, or a section of a report.
"""
