"""An application that loads its configuration at startup and then follows its changes.

    registry agent -dev &
    registry kv put app/greeting hello
    python examples/app_config/app.py app/ &
    registry kv put app/greeting 'good evening'     # printed immediately, without polling

Every change of a key below the prefix prints the whole configuration as one line of JSON. If the
agent is unreachable, the application keeps its last configuration. `--changes N` exits after N
lines, for scripts.
"""

from __future__ import annotations

import argparse
import base64
import json
import sys
from collections.abc import Iterator

from registry.client import Client, key_path


def configurations(client: Client, prefix: str) -> Iterator[dict[str, str]]:
    """Yield the configuration below `prefix`, now and after every change.

    If the agent is unreachable, this waits and retries.
    """
    last = None
    responses = client.follow(
        key_path("/v1/kv", prefix), {"recurse": True}, accept=(200, 404), on_failure=report_failure
    )
    for response in responses:
        entries = response.json() if response.status == 200 else []
        configuration = {
            entry["Key"].removeprefix(prefix): base64.b64decode(entry["Value"] or "").decode()
            for entry in entries
        }
        # A response can arrive without a change; do not report the same configuration twice.
        if configuration != last:
            last = configuration
            yield configuration


def report_failure(error: Exception, pause_s: float) -> None:
    print(
        f"keeping the current configuration; next try in {pause_s:.1f} s: {error}",
        file=sys.stderr,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description="Print a configuration whenever it changes.")
    parser.add_argument("prefix", help="keys below this prefix, such as app/")
    parser.add_argument("--changes", type=int, default=0, help="exit after this many lines")
    arguments = parser.parse_args()
    for number, configuration in enumerate(configurations(Client(), arguments.prefix), 1):
        print(json.dumps(configuration, sort_keys=True), flush=True)
        if number == arguments.changes:
            return


if __name__ == "__main__":
    main()
