"""The command line: `commands` has one module per family of commands.

`main` looks the command up in `table`, and then imports only that command's module. The commands
send HTTP requests through `registry.client`. Those that work without an agent, and `agent` itself,
call `registry.app`. To write a command, start at `command.command`.
"""
