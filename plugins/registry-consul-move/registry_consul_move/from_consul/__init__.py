"""`registry from-consul check`, and what it shares with `registry to-consul`.

    commands     the command and its flags
    survey       collects the facts that `check` needs
    preflight    turns those facts into findings
    report       prints and accepts findings
    clusters     requests to the agents of both programs

The agent moves a server itself (`registry.features.from_consul`). The manual is
`registry/docs/from-consul.md`.
"""
