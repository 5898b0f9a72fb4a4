"""`python -m simulation --help`. The clocks are replaced before any agent code is imported."""

import os
import sys

from simulation.world.substitutes import install_clocks

if __name__ == "__main__":
    if "PYTHONHASHSEED" not in os.environ:  # a rare loop over a set must not spoil a replay
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})
    install_clocks()
    from simulation.runner import main

    sys.exit(main())
