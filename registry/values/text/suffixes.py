"""The suffix that tells the format of a configuration file."""

import os


def format_suffix(path: str | os.PathLike[str]) -> str:
    """Return the suffix in lower case. Skipping `acl.HCL` would turn access control off."""
    return os.path.splitext(path)[1].lower()
