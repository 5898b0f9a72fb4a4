"""Signs the plan of a switch with the operator's token.

The plan is stored as a KV key, which weaker tokens may write. But it says where a later run sends
the management token, and on which hosts it runs the operator's command.
"""

import hashlib
import hmac
from functools import cache

import msgspec

from registry.cli.command import CommandError
from registry.client import Settings, token_of


class ForeignPlan(CommandError):
    def __init__(self, key: str) -> None:
        super().__init__(
            f"The key {key} was written with another token. Use the token of the first run. If "
            "this is that one, somebody has changed the key."
        )


def signed(plan: msgspec.Struct, operator: Settings) -> bytes:
    """Return the plan as JSON, with its signature as one more member."""
    signature = hmac.digest(_key(token_of(operator)), msgspec.json.encode(plan), "sha256")
    return msgspec.json.encode(msgspec.structs.asdict(plan) | {"signature": signature})


def is_signed(value: bytes, plan: msgspec.Struct, operator: Settings) -> bool:
    """Whether `value`, the encoded `plan`, has the operator's signature.

    If the operator has no token, anybody has the same permissions, so no signature is needed.
    """
    return not token_of(operator) or hmac.compare_digest(value, signed(plan, operator))


@cache
def _key(token: str) -> bytes:
    """Derive the signing key from the token.

    This is slow on purpose, since anybody who can read the plan can test guessed tokens against it.
    """
    return hashlib.pbkdf2_hmac("sha256", token.encode(), b"plan of a switch", 100_000)
