"""Asks Consul's client agents whether Consul has elected a leader since a given time.

Each new leader of Consul announces itself with a user event, and each event raises the event clock
of all members. A client agent keeps its clock when the servers stop. Its HTTP API is seldom open to
other machines, so the clock is read from its gossip port, with a push/pull that lists no node.
"""

from __future__ import annotations

import base64
import socket
from collections.abc import Collection, Sequence
from functools import partial

from registry.cli.from_consul.clusters import TIMEOUT_S, as_answered
from registry.errors import RemoteProtocolError
from registry.membership.addresses import parse_address
from registry.membership.serf.messages import State, decode
from registry.membership.swim.crypto import Keyring
from registry.membership.swim.exchange import validate_reply
from registry.membership.swim.packets import GossipEnvelope
from registry.membership.swim.stream_reading import StreamBuffer, read_stream
from registry.membership.swim.wire import PushPull, encode_push_pull


def confirm_event_time(clients: Sequence[str], gossip_keys: Collection[str], time: int) -> bool:
    """Whether a client's event clock is still at `time`, and none is later.

    `clients` are gossip addresses. A majority is enough, so a dead one does not prolong the pause.
    """
    keyring = Keyring(map(base64.b64decode, gossip_keys)) if gossip_keys else None
    confirmed = 0
    for theirs in as_answered(partial(_event_time, GossipEnvelope(keyring)), clients):
        if theirs is not None and theirs > time:
            return False
        confirmed += theirs == time
        if 2 * confirmed > len(clients):
            break
    return confirmed > 0


def _event_time(envelope: GossipEnvelope, address: str) -> int | None:
    request = envelope.encode_stream(encode_push_pull(PushPull(join=False, nodes=())))
    buffer, reply = StreamBuffer(), None
    try:
        with socket.create_connection(parse_address(address), TIMEOUT_S) as connection:
            connection.sendall(request)
            while reply is None and (chunk := connection.recv(1 << 16)):
                reply = buffer.feed(chunk)
        state = decode(validate_reply(read_stream(envelope, reply)).user_state)
    except (OSError, ValueError, RemoteProtocolError):
        return None
    return state.event_l_time if isinstance(state, State) else None
