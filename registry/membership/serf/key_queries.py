"""Key queries: they change the pool's encryption keys at runtime. Every member executes them.

A key rotation takes three queries: install the new key, make it the primary, remove the old key.
The order matters, because the query that makes a key primary is already encrypted with that key.

Source: gossip.md, section 10.
"""

from base64 import b64encode
from collections import Counter

import msgspec

from registry.errors import Rejected, RemoteProtocolError
from registry.membership.serf.messages import KeyRequest, KeyResponse, decode, encode
from registry.membership.swim.crypto import Keyring
from registry.values.encryption.gossip_keys import KeyOperation, PoolKeys

#: The name of the query for each operation.
NAMES = {
    KeyOperation.INSTALL: "_serf_install-key",
    KeyOperation.USE: "_serf_use-key",
    KeyOperation.REMOVE: "_serf_remove-key",
    KeyOperation.LIST: "_serf_list-keys",
}
INSTALL, USE, REMOVE, LIST = NAMES.values()

NO_KEYRING = "No keyring to modify (encryption not enabled)"
PLAIN_TEXT = "gossip would send the keys in plain text; set encrypt_verify_outgoing"


def encode_request(key: bytes = b"") -> bytes:
    """Return the payload of a key query. Listing keys needs no `key`."""
    return encode(KeyRequest(key))


def execute(name: str, payload: bytes, ring: Keyring | None) -> KeyResponse:
    """List, install, use or remove a key in our own keyring, and return the response."""
    if ring is None:
        return KeyResponse(result=False, message=NO_KEYRING)
    try:
        request = decode(payload)
        if not isinstance(request, KeyRequest):
            raise RemoteProtocolError("the payload is not a key request")
        if name == LIST:
            keys = tuple(b64encode(key).decode() for key in ring.keys)
            return KeyResponse(result=True, keys=keys, primary_key=keys[0])
        changes = {INSTALL: ring.install, USE: ring.use, REMOVE: ring.remove}
        changes[name](request.key)
    except (Rejected, RemoteProtocolError) as error:
        return KeyResponse(result=False, message=str(error))
    return KeyResponse(result=True)


def encode_truncated(response: KeyResponse, bytes_max: int) -> bytes:
    """Encode `response`. A list of keys that is too long is cut, and the message says so."""
    encoded = encode(response)
    keys = response.keys or ()
    shown = len(keys)
    while len(encoded) > bytes_max and shown > 0:
        shown -= 1
        cut = f"truncated key list response, showing first {shown} of {len(keys)} keys"
        encoded = encode(msgspec.structs.replace(response, keys=keys[:shown], message=cut))
    return encoded


def tally(nodes: int, answers: dict[str, bytes], *, wan: bool = False) -> PoolKeys:
    """Summarize the answers (node name to payload) of a pool with `nodes` live members."""
    by_node = {node: _response(payload) for node, payload in answers.items()}
    responses = by_node.values()
    return PoolKeys(
        wan=wan,
        nodes=nodes,
        answers=len(responses),
        errors=sum(not each.result for each in responses),
        messages={node: each.message for node, each in by_node.items() if each.message},
        keys=dict(Counter(key for each in responses for key in each.keys or ())),
        primary_keys=dict(Counter(each.primary_key for each in responses if each.primary_key)),
    )


def _response(payload: bytes) -> KeyResponse:
    try:
        response = decode(payload)
    except RemoteProtocolError as error:
        return KeyResponse(result=False, message=f"unreadable answer: {error}")
    if isinstance(response, KeyResponse):
        return response
    return KeyResponse(result=False, message="unreadable answer: not a key response")
