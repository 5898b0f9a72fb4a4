"""What only the registry's own tests use, in one folder for each subject.

What authors of plugins use, too, is in `registry.testing`.
"""

from pathlib import Path

#: The working directory for `python -m support.NAME`.
DIRECTORY = Path(__file__).resolve().parents[1]
