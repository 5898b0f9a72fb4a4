"""The config server: it stores directories of files as releases, and serves them to applications.

The words that the code uses:

- A *repository* is a directory of configuration files. It *claims* the names of applications.
- A *release* is a numbered change. The *head* is a repository's last release of all its files.
- A *revision* is the files, overrides and secrets of one application at one time.
- A *known* application has its own revision. Any other name is served from the head.
- A *rollout* gives a release to the instances of one application, step by step.
- A *canary* is an instance that a rollout has pinned to a release.

`DESIGN.md` has the map of the directories, and the reasons. `plugin.py` connects them to the agent.
The parsers and the merge are in the library `registry.appconfig`.
"""
