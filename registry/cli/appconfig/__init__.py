"""`registry appconfig`: the sidecar for programs that read files or environment variables.

Both `exec` and `render` use `sidecar.Sidecar`; start there. It reads a configuration (`source`, or
`directory_source`), installs its files (`installer`), chooses its variables (`variables`), caches
it on disk (`last_good`), and reports its release to the agent (`instance`). `exec` adds a
`supervisor` for its program, and keeps the instance out of discovery during `restarts`.
"""
