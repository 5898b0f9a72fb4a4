"""Generated fleets of programs, for the promises of rollouts. See ../README.md.

fleet       generates the programs, scales them, and makes releases. Start here
programs    what a program does with a configuration, and the values that harm it
week        what happens to a fleet in an ordinary week
overlaps    a week of its own, in which changes of files, overrides and secrets overlap
oracle      judges a release by what the programs have got
site        what a fleet needs of the registry. `on_agents` and `on_state` provide it
"""
