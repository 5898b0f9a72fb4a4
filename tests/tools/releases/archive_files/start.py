"""Runs the command line for the archive's `bin/registry`, which passes its own path first."""

import os
import sys

from registry.__main__ import main

# A child process of `multiprocessing` imports this file again, under another name.
if __name__ == "__main__":
    # The path stays as it was invoked: `ok-to-stop` tries what that path will start next.
    del sys.argv[0]
    try:
        with open("/proc/self/comm", "wb") as comm:
            comm.write(os.fsencode(os.path.basename(sys.argv[0])))
    except OSError:
        pass
    sys.exit(main())
