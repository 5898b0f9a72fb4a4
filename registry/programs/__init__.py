"""Runs external programs so that none of their processes outlives the command that started them.

A command cannot clean up after SIGKILL, or while it is paused. So a small process of its own, the
*guardian*, is the parent of each program, and ends the program when its socket to the command
closes or a deadline passes.

    command ── spawner ── guardian ── program ── its children
       └──────socket────────┘

Start with `program.Program`, the command's side. `guardian.py` has the spawner and the guardian.

Health checks run too often to have a guardian each. Their scripts share one parent, `reaper.py`,
which can kill only each script's process group.
"""
