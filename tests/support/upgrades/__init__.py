"""The records of each release, and a pretended next version to upgrade to."""
