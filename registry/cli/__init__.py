"""The command line: `commands` has one module per family of commands.

`main` looks the command up in a table of names, and then imports only that command's module. The
commands send HTTP requests through `registry.client`. Only `agent` and `validate` use the program's
other packages directly. To write a command, start at `command.command`.
"""
