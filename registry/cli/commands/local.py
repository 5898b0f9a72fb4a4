"""Commands that work without an agent: keygen and version."""

import base64
import os
import secrets
import sys

from registry import COMPATIBLE_VERSION, REVISION, __version__
from registry.cli.command import FORMAT, PROGRAM, Invocation, command
from registry.cli.output import print_json

GOSSIP_KEY_BYTES = 32
PROTOCOL_DEFAULT = 2
PROTOCOL_MIN = 2
PROTOCOL_MAX = 3


def new_gossip_key() -> str:
    """Return a random base64 key, for the setting `encrypt` or for `secrets.key_file`."""
    return base64.b64encode(secrets.token_bytes(GOSSIP_KEY_BYTES)).decode()


@command("keygen [options]", http="", is_consuls=True)
def keygen(call: Invocation) -> None:
    """Prints a new key for gossip encryption."""
    print(new_gossip_key())


@command("version [options]", FORMAT, http="", is_consuls=True)
def version(call: Invocation) -> None:
    """Shows the version of this program, and the level of its API."""
    if call.wants_json:
        rpc = {"Default": PROTOCOL_DEFAULT, "Min": PROTOCOL_MIN, "Max": PROTOCOL_MAX}
        facts = {
            "Version": COMPATIBLE_VERSION,
            "Revision": REVISION,
            "Prerelease": "",
            "RPC": rpc,
        }
        print_json(facts)
        return
    if os.path.basename(sys.argv[0]) != "consul":
        print(f"{PROGRAM} v{__version__}\nCompatible with the API of Consul v{COMPATIBLE_VERSION}")
        return
    # Scripts that call us through a link named `consul` read the API level from the first line.
    print(f"Consul v{COMPATIBLE_VERSION}")
    print(f"Revision {REVISION}")
    print(
        f"Protocol {PROTOCOL_DEFAULT} spoken by default, "
        f"understands {PROTOCOL_MIN} to {PROTOCOL_MAX} (agent will automatically use "
        f"protocol >{PROTOCOL_DEFAULT} when speaking to compatible agents)"
    )
