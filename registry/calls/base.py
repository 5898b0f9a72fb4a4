"""What all calls have in common: their base classes, their encoding, and the token."""

import functools
from collections.abc import Awaitable, Callable, Mapping
from types import NoneType
from typing import Any, ClassVar, Protocol, Self, get_args, override

import msgspec

from registry.acl.permissions import Permissions
from registry.errors import RemoteProtocolError, ServerTooOld
from registry.rpc.stream import Hello
from registry.state.acl.declarations import validate_declared
from registry.storage.store import Reader
from registry.values.fields.levels import Need, need_of

WITH_TOKEN = "with-token"


encode = msgspec.msgpack.Encoder().encode


def decode[T](raw: bytes, kind: type[T]) -> T:
    """Decode a message. Raises `RemoteProtocolError` if it is malformed."""
    try:
        return msgspec.msgpack.decode(raw, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        name = getattr(kind, "__name__", kind)
        raise RemoteProtocolError(f"not a {name}: {error}") from error


class CallTarget(Protocol):
    """The target of calls: a connection to a server, or a relay to another datacenter."""

    async def call(self, method: str, body: bytes) -> bytes: ...


class TokenEnvelope(msgspec.Struct, frozen=True, array_like=True):
    """The body of `WITH_TOKEN`: a message and its token. Unwrapped messages are anonymous."""

    token: str
    method: str
    body: bytes


class _TokenTarget:
    def __init__(self, target: CallTarget, token: str) -> None:
        self._target = target
        self._token = token

    async def call(self, method: str, body: bytes) -> bytes:
        return await self._target.call(WITH_TOKEN, encode(TokenEnvelope(self._token, method, body)))


def with_token(target: CallTarget, token: str) -> CallTarget:
    """Return a target that adds the token, if there is one, to each message."""
    return _TokenTarget(target, token) if token else target


def validate_receiver(server: Hello, need: Need) -> None:
    """Raise `ServerTooOld` if the server's feature level is below `need`.

    Call it before a request is sent: an older server drops unknown fields without noticing.
    """
    if server.feature_level < need.level:
        raise ServerTooOld(server.node, need.level, need.name)


class Call[T](msgspec.Struct, frozen=True, array_like=True):
    """A request to a server. Its fields are the body of the message; `T` is the answer's type."""

    method: ClassVar[str]

    #: The feature level that introduced this call (`registry.state.level`).
    level: ClassVar[int] = 1

    #: Consul's name for the request, in metrics and logs. Calls without a name are exempt from rate
    #: limits, because they keep the cluster running or repair it.
    rpc_name: ClassVar[str] = ""
    #: Whether the call counts against the rate limit for writes, not the limit for reads.
    is_write: ClassVar[bool] = False

    #: Whether an unknown token is treated as having no permissions, instead of being refused.
    ignores_token: ClassVar[bool] = False

    @override
    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        if "method" in vars(cls):
            validate_declared(cls, Call, "authorize")

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        """Raise `PermissionDenied` unless the token may ask this
        (`registry.state.acl.declarations`)."""
        raise NotImplementedError

    def visible(self, permissions: Permissions, value: T) -> T:
        """The part of the answer that the token may see."""
        return value

    @property
    def need(self) -> Need:
        """The feature level that the receiver must have, for the call and all that it contains."""
        return need_of(self)

    @property
    def repeatable(self) -> bool:
        """Whether the call may be sent again after its answer was lost."""
        return True

    @property
    def takes_s(self) -> float:
        """Seconds that the answer may take, on top of the time limit of all calls."""
        return 0.0

    async def send(self, target: CallTarget) -> T:
        """Send the call and return the answer."""
        raw = await target.call(self.method, self.body())
        answer: T = _decode_answer(type(self), raw)
        return answer

    def body(self) -> bytes:
        return encode(self) if self.__struct_fields__ else b""

    @classmethod
    def from_body(cls, body: bytes) -> Self:
        """Decode a call. Raises `RemoteProtocolError` if it is malformed.

        An empty body has no fields. The previous release sends it if the call had none there.
        """
        return decode(body or encode(()), cls) if cls.__struct_fields__ else cls()


#: The function that answers each type of call on one server.
CallHandlers = Mapping[type[Call[Any]], Callable[[Any], Awaitable[Any]]]


class LeaderCall[T](Call[T], frozen=True, array_like=True):
    """A call that only the leader can answer. Other servers forward it."""

    #: The fewest fields that a received message must have. All fields have defaults, so without
    #: this check an empty message could, for example, transfer leadership.
    fields_min: ClassVar[int] = 1

    hop: int = 0

    @classmethod
    @override
    def from_body(cls, body: bytes) -> Self:
        call = decode(body, cls)
        count = len(decode(body, list[msgspec.Raw]))
        if count < cls.fields_min:
            raise RemoteProtocolError(
                f"not a {cls.__name__}: Expected `array` of at least length {cls.fields_min}, "
                f"got {count}"
            )
        return call


def encode_answer(answer: Any) -> bytes:
    """Encode the answer to a call. None is an empty body, and bytes are sent unchanged."""
    if answer is None:
        return b""
    return answer if isinstance(answer, bytes) else encode(answer)


def _decode_answer(kind: type[Call[Any]], raw: bytes) -> Any:
    wanted = _answer_type(kind)
    if wanted is NoneType:
        return None
    return raw if wanted is bytes else decode(raw, wanted)


@functools.cache
def _answer_type(kind: Any) -> Any:
    (base,) = kind.__orig_bases__  # such as Call[AutopilotReport]
    (found,) = get_args(base)
    return found
