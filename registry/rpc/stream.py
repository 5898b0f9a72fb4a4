"""The protocol of one connection, without a socket: converts received bytes to frames, and back.

    dialler                                  acceptor
    preface, Hello ───────────────────────>  checks the caller
                   <───────────────────────  Hello, or Goodbye with the reason for a refusal
    Request 1, Request 2, Notice ─────────>
                   <───────────────────────  Response 2, Failure 1      in any order
    Request 3, Cancel 3 ──────────────────>                             no answer
    Ping ─────────────────────────────────>
                   <───────────────────────  Pong

A frame is its length in four bytes, big-endian, and a MessagePack array that begins with the number
of its kind. Only the dialler sends requests. For requests the other way, the other side dials its
own connection. So each side can decide when it is too busy, and a firewall that allows a direction
allows exactly the requests in that direction.

`receive` takes received bytes and returns the frames that the caller must handle. `data_to_send`
returns the bytes to write. If the peer breaks the rules, `receive` raises `RemoteProtocolError`,
and the connection must be closed. Unknown frames break the rules too: `Hello` names the format,
and agents of different formats do not talk to each other.
"""

import enum
import struct

import msgspec

from registry.errors import LocalProtocolError, Overloaded, RemoteProtocolError, TooLarge
from registry.rpc.faults import Fault, fault_of
from registry.values.sizes.limits import CALL
from registry.values.sizes.value_room import HOW_TO_RAISE
from registry.values.wire.format import FORMAT, format_error

#: The first bytes that a dialler sends, so that other protocols are detected before any parsing.
PREFACE = b"registry-rpc\n"

_LENGTH = struct.Struct(">I")


class AnotherProtocol(RemoteProtocolError):
    """The first bytes are not the preface of this protocol."""


class Frame(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """Base class of all frames."""


class Hello(Frame, frozen=True, array_like=True, tag=1):
    """The first frame of each side. `server_id` and `address` ("ip:port") are only set by servers.

    `datacenter` and `meant` are the datacenter and the server id that the dialler wants to reach;
    an empty `meant` accepts any server. The fields are only claims. A server that wants its
    identity verified also sends a random `nonce`.
    """

    datacenter: str
    node: str
    server_id: str = ""
    address: str = ""
    format: int = FORMAT
    meant: str = ""
    nonce: str = ""
    #: The id of the dialler's cluster; "" if it has none, or calls another datacenter.
    cluster: str = ""
    #: The largest frame that the acceptor takes on this connection; 0 for the default limit.
    request_bytes_max: int = 0
    #: The feature level of the server's version.
    feature_level: int = 1
    #: The cluster that a client agent has just left, because its servers were replaced.
    former_cluster: str = ""


class Goodbye(Frame, frozen=True, array_like=True, tag=2):
    """Announces that no new requests are allowed. Open requests may still be answered."""

    reason: str


class RpcRequest(Frame, frozen=True, array_like=True, tag=3):
    """A request that expects an answer. Its `id` must exceed all earlier ids on the connection."""

    id: int
    method: str
    body: bytes


class RpcResponse(Frame, frozen=True, array_like=True, tag=4):
    id: int
    body: bytes


class RpcFailure(Frame, frozen=True, array_like=True, tag=5):
    id: int
    fault: Fault


class Cancel(Frame, frozen=True, array_like=True, tag=6):
    """The caller no longer needs the answer. The answer may already be on its way."""

    id: int


class RpcNotice(Frame, frozen=True, array_like=True, tag=7):
    """A message that needs no answer."""

    method: str
    body: bytes


class RpcPing(Frame, frozen=True, array_like=True, tag=8):
    token: int


class Pong(Frame, frozen=True, array_like=True, tag=9):
    token: int


AnyFrame = (
    Hello | Goodbye | RpcRequest | RpcResponse | RpcFailure | Cancel | RpcNotice | RpcPing | Pong
)

ANSWERS = (RpcResponse, RpcFailure)

_encoder = msgspec.msgpack.Encoder()


class Side(enum.Enum):
    DIALLER = "dialler"
    ACCEPTOR = "acceptor"


#: An acceptor decodes no answers: the fields of a failure can hold millions of values.
_DECODERS: dict[Side, msgspec.msgpack.Decoder[AnyFrame]] = {
    Side.DIALLER: msgspec.msgpack.Decoder(AnyFrame),
    Side.ACCEPTOR: msgspec.msgpack.Decoder(
        Hello | Goodbye | RpcRequest | Cancel | RpcNotice | RpcPing | Pong
    ),
}


class StreamPhase(enum.Enum):
    OPENING = "opening"  # no Hello seen from the peer
    OPEN = "open"
    LEAVING = "leaving"  # a Goodbye was sent or seen: no new requests
    CLOSED = "closed"


#: The frames that each side may receive after the Hellos, and (`_ALLOWED_FIRST`) as its first
#: frame.
_ALLOWED: dict[Side, tuple[type[Frame], ...]] = {
    Side.DIALLER: (RpcResponse, RpcFailure, RpcPing, Pong, Goodbye),
    Side.ACCEPTOR: (RpcRequest, Cancel, RpcNotice, RpcPing, Pong, Goodbye),
}
_ALLOWED_FIRST: dict[Side, tuple[type[Frame], ...]] = {
    Side.DIALLER: (Hello, Goodbye),
    Side.ACCEPTOR: (Hello,),
}


class ConnectionLimits(msgspec.Struct, frozen=True):
    """Limits for one connection."""

    #: The largest frame that an acceptor sends. A listing is one frame, so this limits its size.
    frame_bytes_max: int = 256 << 20
    #: The largest frame that a dialler sends, unless the acceptor's Hello allows more. An
    #: acceptor must buffer this much for any host that connects.
    request_bytes_max: int = CALL.maximum
    #: The largest Hello. This limits what is buffered for a host that is not yet accepted.
    hello_bytes_max: int = 4096
    #: The most open requests on one connection. An agent allows its clients fewer than this
    #: (`registry.runtime.fairness`), which leaves room for the agent's own calls.
    requests_max: int = 32_768


class Stream:
    """The protocol state of one side of a connection: turns frames into bytes and back."""

    def __init__(self, side: Side, hello: Hello, limits: ConnectionLimits | None = None) -> None:
        self._side = side
        self._allowed = _ALLOWED[side]
        self._decoder = _DECODERS[side]
        self._hello = hello
        self._limits = limits or ConnectionLimits()
        sizes = (self._limits.request_bytes_max, self._limits.frame_bytes_max)
        self._send_max, self._receive_max = sizes if side is Side.DIALLER else reversed(sizes)
        self.phase = StreamPhase.OPENING
        self._preface_left = PREFACE if side is Side.ACCEPTOR else b""
        self._received = bytearray()
        self._outgoing: list[bytes] = []
        self._last_id = 0
        self._open: set[int] = set()  # requests that were neither answered nor cancelled
        #: The peer's Hello, or None until it arrives.
        self.peer: Hello | None = None
        if side is Side.DIALLER:
            self._outgoing.append(PREFACE)
            self._send(hello)

    @property
    def requests_open(self) -> int:
        return len(self._open)

    @property
    def unfinished_bytes(self) -> int:
        """Size of a frame that has only partly arrived."""
        return len(self._received)

    # Sending

    def data_to_send(self) -> bytes:
        """Return all bytes to write now. Each byte is returned once."""
        data = b"".join(self._outgoing)
        self._outgoing.clear()
        return data

    def welcome(self, request_bytes_min: int = 0) -> None:
        """Accept a peer that has said Hello. `request_bytes_min` can raise its frame size limit."""
        self._validate_state(Side.ACCEPTOR, StreamPhase.OPENING)
        if self.peer is None:
            raise LocalProtocolError("the peer has not said Hello yet")
        self.phase = StreamPhase.OPEN
        self._receive_max = max(self._receive_max, request_bytes_min)
        announced = self._receive_max if self._receive_max > CALL.maximum else 0
        self._send(msgspec.structs.replace(self._hello, request_bytes_max=announced))

    def request(self, method: str, body: bytes) -> int:
        """Send a request. Returns the id of its answer. Raises `TooLarge`, `Overloaded`."""
        self._validate_state(Side.DIALLER, StreamPhase.OPEN)
        if len(self._open) >= self._limits.requests_max:
            raise Overloaded(f"{len(self._open)} requests to this server are under way")
        request_id = self._last_id + 1
        self._send(RpcRequest(request_id, method, body))
        self._last_id = request_id
        self._open.add(request_id)
        return request_id

    def notice(self, method: str, body: bytes) -> None:
        """Send a message that needs no answer. Raises `TooLarge`."""
        self._validate_state(Side.DIALLER, StreamPhase.OPEN)
        self._send(RpcNotice(method, body))

    def cancel(self, request_id: int) -> None:
        """Cancel a request. Does nothing if it was already answered."""
        if self._close_request(request_id):
            self._send(Cancel(request_id))

    def respond(self, request_id: int, body: bytes) -> None:
        """Answer a request, unless it was cancelled. If the answer is too large, send a failure."""
        self._answer(RpcResponse(request_id, body))

    def fail(self, request_id: int, fault: Fault) -> None:
        """Answer a request with an error, unless it was cancelled."""
        self._answer(RpcFailure(request_id, fault))

    def _answer(self, answer: RpcResponse | RpcFailure) -> None:
        if self._side is not Side.ACCEPTOR:
            raise LocalProtocolError("only an acceptor answers")
        if self._close_request(answer.id):
            try:
                self._send(answer)
            except TooLarge as error:
                self._send(RpcFailure(answer.id, fault_of(error)))

    def ping(self, token: int) -> None:
        if self.phase in (StreamPhase.OPEN, StreamPhase.LEAVING):
            self._send(RpcPing(token))

    def goodbye(self, reason: str) -> None:
        """Announce the end of the connection. This is also how an acceptor refuses a new peer."""
        if self.phase is StreamPhase.CLOSED:
            return
        self.phase = StreamPhase.LEAVING
        self._send(Goodbye(reason))

    def close(self) -> None:
        """End the connection. Nothing more is sent."""
        self.phase = StreamPhase.CLOSED
        self._open.clear()
        self._received.clear()
        self._outgoing.clear()

    def _validate_state(self, side: Side, phase: StreamPhase) -> None:
        if self._side is not side:
            raise LocalProtocolError(f"only a {side.value} may do this")
        if self.phase is not phase:
            raise LocalProtocolError(f"the connection is {self.phase.value}, not {phase.value}")

    def _close_request(self, request_id: int) -> bool:
        was_open = request_id in self._open
        self._open.discard(request_id)
        return was_open

    def _send(self, frame: AnyFrame) -> None:
        raw = _encoder.encode(frame)
        limit = self._send_max
        if len(raw) > limit:
            hint = HOW_TO_RAISE if self._side is Side.DIALLER else "ask for less at a time"
            raise TooLarge(f"a message of {len(raw)} bytes is over the limit of {limit}; {hint}")
        self._outgoing.append(_LENGTH.pack(len(raw)) + raw)

    # Receiving

    def receive(self, data: bytes) -> list[AnyFrame]:
        """Parse received bytes, and return the complete frames that the caller must handle.

        Other frames are handled here: pings are answered, answers to cancelled requests are
        dropped, and requests beyond the limit are refused. Raises `RemoteProtocolError`; the stream
        is then closed.
        """
        if self.phase is StreamPhase.CLOSED:
            return []
        self._received += data
        try:
            self._read_preface()
            return self._frames()
        except RemoteProtocolError:
            self.close()
            raise

    def _read_preface(self) -> None:
        if not self._preface_left:
            return
        have = bytes(self._received[: len(self._preface_left)])
        if not self._preface_left.startswith(have):
            raise AnotherProtocol("the peer speaks another protocol")
        self._preface_left = self._preface_left[len(have) :]
        del self._received[: len(have)]

    def _frames(self) -> list[AnyFrame]:
        found: list[AnyFrame] = []
        start = 0
        while not self._preface_left and len(self._received) >= start + _LENGTH.size:
            (length,) = _LENGTH.unpack_from(self._received, start)
            opening = self.phase is StreamPhase.OPENING
            if length > (self._limits.hello_bytes_max if opening else self._receive_max):
                raise RemoteProtocolError(f"a frame of {length} bytes is over the limit")
            end = start + _LENGTH.size + length
            if len(self._received) < end:
                break
            frame = self._decode(start + _LENGTH.size, end)
            start = end
            if self._handle(frame, opening):
                found.append(frame)
        del self._received[:start]
        return found

    def _decode(self, start: int, end: int) -> AnyFrame:
        try:
            with memoryview(self._received) as view:
                return self._decoder.decode(view[start:end])
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise RemoteProtocolError(f"invalid frame: {error}") from error

    def _handle(self, frame: AnyFrame, opening: bool) -> bool:
        """Update the state. Returns whether the caller must handle the frame."""
        welcome = _ALLOWED_FIRST[self._side] if opening else self._allowed
        if type(frame) not in welcome or (opening and self.peer is not None):
            raise RemoteProtocolError(f"{type(frame).__name__} is out of place here")
        if type(frame) is RpcNotice:
            return True
        if type(frame) is RpcRequest:
            return self._handle_request(frame)
        if isinstance(frame, ANSWERS):
            return self._handle_end(frame.id, "an answer to request {}, which was never sent")
        if isinstance(frame, Hello):
            self._handle_hello(frame)
        elif isinstance(frame, Goodbye):
            self.phase = StreamPhase.LEAVING
        elif isinstance(frame, RpcPing):
            self._send(Pong(frame.token))
            return False
        elif isinstance(frame, Cancel):
            return self._handle_end(frame.id, "request {} was cancelled but never sent")
        return True

    def _handle_hello(self, hello: Hello) -> None:
        if self._side is Side.DIALLER and (error := format_error(hello.format)):
            # An acceptor does not raise here: it explains the mismatch in a Goodbye.
            raise RemoteProtocolError(f"the server {error}")
        self.peer = hello
        if self._side is Side.DIALLER:
            self.phase = StreamPhase.OPEN
            self._send_max = max(self._send_max, hello.request_bytes_max)

    def _handle_request(self, request: RpcRequest) -> bool:
        if request.id <= self._last_id:
            raise RemoteProtocolError(f"request {request.id} came after {self._last_id}")
        self._last_id = request.id
        if len(self._open) >= self._limits.requests_max:
            busy = Overloaded(f"{len(self._open)} requests are under way; retry later")
            self._send(RpcFailure(request.id, fault_of(busy)))
            return False
        self._open.add(request.id)
        return True

    def _handle_end(self, request_id: int, unknown: str) -> bool:
        """Close a request. Returns False if it was already answered or cancelled."""
        if not 0 < request_id <= self._last_id:
            raise RemoteProtocolError(unknown.format(request_id))
        return self._close_request(request_id)
