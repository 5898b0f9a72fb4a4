"""A network switch in user space that forwards Ethernet frames between namespaces, by rules.

    python -m support.network.frame_relay --nodes=3 --seed=7        (see `support.network.netns`)

It starts in a namespace with one pair of veth devices per node: `port1` and `cable1`, and so on.
After the relay has printed its first line, the caller moves the cables to the nodes. The relay
reads frames from raw sockets on the ports and writes them to the port of the receiver. The rule for
that sender and receiver can delay or drop them.

Rules arrive as JSON lines on the standard input. Each line replaces all rules, and the relay
answers it with a line of counts when the rules are in effect. The relay exits at the end of the
input.

Node N (from 1) has the MAC address 02:00:00:00:00:N, so the relay need not learn addresses.
"""

import argparse
import array
import fcntl
import heapq
import itertools
import random
import selectors
import socket
import struct
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

import msgspec

FRAME_BYTES_MAX = 65_536
_RECEIVE_BUFFER_BYTES = 4 << 20

# linux/if_ether.h, linux/if_packet.h, linux/sockios.h, linux/ethtool.h
_ETH_P_ALL = 0x0003
_PACKET_OUTGOING = 4
_SIOCETHTOOL = 0x8946
_OFFLOADS = {"scatter-gather": 0x19, "checksum": 0x17, "tso": 0x1F, "gso": 0x24}


class Link(msgspec.Struct, frozen=True):
    """Delay and loss of frames from one node to another. The opposite direction has its own rule.

    Jitter is chosen per frame, so frames can overtake each other.
    """

    delay_ms: float = 0.0
    jitter_ms: float = 0.0  # the delay varies by up to this much in both directions
    loss: float = 0.0  # fraction of frames dropped; 1.0 is a cut cable
    blocked_port: int = 0  # UDP and TCP from or to this port is dropped


class Rule(msgspec.Struct, frozen=True):
    sender: int
    receiver: int
    link: Link


class Counts(msgspec.Struct):
    """Numbers of frames since the start."""

    passed: int = 0
    dropped: int = 0


class Switch:
    """Decides where and when each frame is sent. Has no socket and no clock; nodes count from 1.

    Each link has its own random generator, so traffic on one link does not affect another.
    """

    def __init__(self, nodes: int, seed: int) -> None:
        self._ports = range(1, nodes + 1)
        self._links: dict[tuple[int, int], Link] = {}
        self._random = {
            pair: random.Random(f"{seed}/{pair}") for pair in itertools.permutations(self._ports, 2)
        }
        self._waiting: list[tuple[float, int, int, bytes]] = []
        self._order = itertools.count()
        self.counts = Counts()

    def set_rules(self, rules: Sequence[Rule]) -> None:
        """Replace all rules. Links without a rule have no delay and no loss."""
        self._links = {(rule.sender, rule.receiver): rule.link for rule in rules}

    def accept(self, sender: int, frame: bytes, now_s: float) -> None:
        """Accept a frame that arrived at the port of `sender`."""
        for receiver in self._receivers(sender, frame):
            link = self._links.get((sender, receiver), _PERFECT)
            rng = self._random[sender, receiver]
            is_blocked = link.blocked_port and link.blocked_port in _ports_of(frame)
            if is_blocked or (link.loss and rng.random() < link.loss):
                self.counts.dropped += 1
                continue
            delay_ms = max(0.0, link.delay_ms + rng.uniform(-1, 1) * link.jitter_ms)
            heapq.heappush(
                self._waiting, (now_s + delay_ms / 1000, next(self._order), receiver, frame)
            )

    def due(self, now_s: float) -> Iterator[tuple[int, bytes]]:
        """Yield receiver and frame for each frame due by now."""
        while self._waiting and self._waiting[0][0] <= now_s:
            _, _, receiver, frame = heapq.heappop(self._waiting)
            self.counts.passed += 1
            yield receiver, frame

    def next_due_s(self) -> float | None:
        return self._waiting[0][0] if self._waiting else None

    def _receivers(self, sender: int, frame: bytes) -> Iterator[int]:
        to_all = frame[0] & 1  # broadcast and multicast
        for port in self._ports:
            if port != sender and (to_all or frame[:6] == mac_address(port)):
                yield port


_PERFECT = Link()


def _ports_of(frame: bytes) -> tuple[int, ...]:
    """The source and destination port, if the frame is TCP or UDP in IPv4 without options."""
    has_ports = frame[12:15] == b"\x08\x00\x45" and frame[23] in (6, 17) and len(frame) >= 38
    return struct.unpack_from("!HH", frame, 34) if has_ports else ()


def mac_address(node: int) -> bytes:
    return b"\x02\x00\x00\x00\x00" + bytes([node])


def send_whole_frames(device: str) -> None:
    """Make the kernel complete checksums and segments before frames leave `device`.

    Between two devices of one machine, the kernel would leave both to network hardware, which does
    not exist here.
    """
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        for command in _OFFLOADS.values():
            value = array.array("B", struct.pack("II", command, 0))
            request = struct.pack("16sP", device.encode(), value.buffer_info()[0])
            fcntl.ioctl(control, _SIOCETHTOOL, request)


def open_port(device: str) -> socket.socket:
    port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ETH_P_ALL))
    port.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER_BYTES)
    port.bind((device, _ETH_P_ALL))
    port.setblocking(False)
    return port


def read_frames(port: socket.socket) -> Iterator[bytes]:
    """Yield all frames that have arrived from the cable."""
    while True:
        try:
            frame, (_, _, kind, *_) = port.recvfrom(FRAME_BYTES_MAX)
        except OSError:
            return  # no more frames for now, or the cable is being removed
        if kind != _PACKET_OUTGOING:
            yield frame


def relay(ports: Sequence[socket.socket], switch: Switch) -> None:
    """Forward frames until the standard input ends."""
    waiting = selectors.DefaultSelector()
    waiting.register(sys.stdin.buffer, selectors.EVENT_READ, 0)
    for number, port in enumerate(ports, 1):
        waiting.register(port, selectors.EVENT_READ, number)
    while True:
        next_s = switch.next_due_s()
        timeout_s = None if next_s is None else max(0.0, next_s - time.monotonic())
        for key, _ in waiting.select(timeout_s):
            if key.data:
                for frame in read_frames(ports[key.data - 1]):
                    switch.accept(key.data, frame, time.monotonic())
            elif not _take_rules(switch):
                return
        for receiver, frame in switch.due(time.monotonic()):
            _send(ports[receiver - 1], frame)


def _send(port: socket.socket, frame: bytes) -> None:
    with suppress(OSError):  # the queue is full or the node is stopping; networks lose frames
        port.send(frame)


def _take_rules(switch: Switch) -> bool:
    """Apply one line of rules. Return False at the end of the input.

    The writer waits for the answer before it sends the next line.
    """
    line = sys.stdin.buffer.readline()
    if not line:
        return False
    switch.set_rules(msgspec.json.decode(line, type=list[Rule]))
    answer(switch.counts)
    return True


def answer(value: Any) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(value) + b"\n")
    sys.stdout.buffer.flush()


def main() -> None:
    parser = argparse.ArgumentParser(description="Forward frames between network devices, by rule.")
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--nodes", type=int, required=True)
    arguments = parser.parse_args()
    numbers = range(1, arguments.nodes + 1)
    for number in numbers:
        send_whole_frames(f"cable{number}")
    ports = [open_port(f"port{number}") for number in numbers]
    switch = Switch(arguments.nodes, arguments.seed)
    answer(switch.counts)
    relay(ports, switch)


if __name__ == "__main__":
    main()
