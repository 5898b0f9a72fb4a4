"""The levels of log lines, by the names that operators use."""

import logging

TRACE = 5
logging.addLevelName(TRACE, "TRACE")

#: Levels by their names in the configuration and in `?loglevel=`.
LEVELS = {
    "TRACE": TRACE,
    "DEBUG": logging.DEBUG,
    "INFO": logging.INFO,
    "WARN": logging.WARNING,
    "ERR": logging.ERROR,
    "ERROR": logging.ERROR,
}


def level_of(name: str) -> int:
    """Return the level with this name, in any case. Raises `ValueError` if there is none."""
    try:
        return LEVELS[name.upper()]
    except KeyError:
        raise ValueError(f"Unknown log level: {name}") from None
