"""`registry from-consul check`, and what it shares with `registry to-consul`.

    commands     the command and its flags
    survey       reads what `check` needs      findings   what it means
    report       prints and accepts findings
    clusters     requests to the agents of both programs

The agent moves a server itself (`registry.features.from_consul`). The manual is
`registry/docs/from-consul.md`.
"""
