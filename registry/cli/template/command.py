"""The command `registry template`."""

import signal
import sys
from contextlib import closing, suppress
from pathlib import Path

from registry.cli.appconfig.options import INSTALLER, file_mode, output_path
from registry.cli.command import Invocation, UsageError, command, duration_flag
from registry.cli.processes import handled_by, signals_named
from registry.values.text.goflags import Flag, switch


@command(
    "template [options] TEMPLATE:FILE...",
    switch("once", "Write the files and exit."),
    switch("dry-run", "Print the results and exit. A template then needs no FILE."),
    *INSTALLER,
    Flag(
        "mode",
        "The permissions of the files. Default: 0600 for a file that has used configuration; "
        "otherwise its present permissions, or 0644.",
        file_mode,
    ),
    duration_flag("settle", "Wait for this long a pause in the changes; default 250ms.", 0.25),
    Flag("datacenter", "Datacenter to query; default: the agent's own.", str.lower, ""),
    http="client",
    flags_anywhere=True,
    is_read=True,
)
def template(call: Invocation) -> int:
    """Renders Jinja templates into files, and again whenever their data changes. A template can
    call service(NAME), services(), nodes(), key(NAME), prefix(NAME) and config(APP, PROFILE...).
    After any failure, its file stays as it is. SIGHUP reads the templates again.

    $ registry template -dry-run nginx.conf.j2
    $ registry template -check='nginx -t -c {}/nginx.conf' -reload='nginx -s reload' \\
    $   nginx.conf.j2:/etc/nginx/nginx.conf
    """
    from registry.cli.template.renderer import Renderer, say  # imports Jinja
    from registry.cli.template.subscriptions import Subscriptions

    settings = call.client.settings._replace(datacenter=call["datacenter"])
    renderer = Renderer(call, settings, _destinations(call))
    if call["dry-run"]:
        return int(not renderer.print())
    if call["once"]:
        return int(not renderer.install())
    with (
        suppress(KeyboardInterrupt),
        closing(Subscriptions(settings, say)) as subscriptions,
        handled_by(lambda *_: sys.exit(0), signal.SIGTERM),
        handled_by(lambda *_: renderer.ask_to_read(subscriptions), *signals_named("HUP")),
    ):
        renderer.follow(subscriptions, call["settle"] / 1e9)
    return 0


def _destinations(call: Invocation) -> list[tuple[Path, Path | None]]:
    """Return each template with its file. Only a dry run may lack the file."""
    if not call.arguments:
        raise UsageError("Missing TEMPLATE:FILE argument")
    pairs = []
    for argument in call.arguments:
        source, _, name = argument.partition(":")
        path = None if call["dry-run"] else output_path(name)
        if not source or not (path or call["dry-run"]):
            raise UsageError(f"Give a template and its file as TEMPLATE:FILE, not {argument!r}")
        if path and ":" in path.name and not path.exists():  # consul-template's third part
            raise UsageError(
                f"{argument!r} has a second colon. Give a command with -reload, "
                f"or create the file {name!r} first"
            )
        pairs.append((Path(source), path))
    written = [path.resolve() for _, path in pairs if path]
    if len(set(written) - {source.resolve() for source, _ in pairs}) < len(written):
        raise UsageError("Each FILE needs a path of its own, which is not that of a template")
    return pairs
