"""Configuration: from flags, files and definitions to the settings that an agent runs with.

Start with `values`, which describes every key, and `loader`, which runs the steps: `files` finds
and reads the files, `decoder` validates their keys against `key_table`, `merge` puts them
together, `final_config` fills in the defaults, and `rules` rejects what cannot work. The result is
a `values.AgentConfig`. `definition_reader` reads the services, checks and watches of those files.
`dialects` says which values a file or a registration may write. `unsupported_keys` lists the keys
that do not simply work; `validation_report` collects the verdicts. `reload_plan` computes what a
new configuration changes, and `protections` what it must not lose.

Nothing here runs an agent, so `registry validate` needs no more than this package.
"""
