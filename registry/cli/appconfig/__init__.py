"""`registry appconfig`: the sidecar for programs that read files or environment variables.

`exec` and `render` are one `sidecar.Sidecar`; start there. It reads a result (`source`), writes its
files (`files`), chooses its variables (`variables`), saves it (`last_good`), and tells the agent
(`reporting`). `exec` adds a `supervisor` for its program.
"""
