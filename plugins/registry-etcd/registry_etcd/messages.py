"""The messages of etcd's v3 API that the plugin uses, with only the fields that it needs.

The field numbers are those of `api/etcdserverpb/rpc.proto` and `api/mvccpb/kv.proto` in etcd's
repository.
"""

from collections.abc import Mapping
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

#: Each field is (number, type). A list marks a repeated field.
type Fields = Mapping[str, tuple[int, str | list[str]]]

_MESSAGES: dict[str, Fields] = {
    "Header": {"revision": (3, "int64")},
    "KeyValue": {"key": (1, "bytes"), "mod_revision": (3, "int64"), "value": (5, "bytes")},
    "Compare": {
        "target": (2, "int32"),
        "key": (3, "bytes"),
        "mod_revision": (6, "int64"),
        "value": (7, "bytes"),
    },
    "Range": {
        "key": (1, "bytes"),
        "range_end": (2, "bytes"),
        "limit": (3, "int64"),
        "serializable": (7, "bool"),
        "keys_only": (8, "bool"),
    },
    "Put": {"key": (1, "bytes"), "value": (2, "bytes")},
    "Operation": {"range": (1, "Range"), "put": (2, "Put"), "delete_range": (3, "Range")},
    # Its conditions and operations arrive encoded.
    "Txn": {"compare": (1, ["bytes"]), "success": (2, ["bytes"])},
    "RangeReply": {"kvs": (2, ["KeyValue"])},
    "OperationReply": {"range": (1, "RangeReply")},
    "TxnReply": {
        "header": (1, "Header"),
        "succeeded": (2, "bool"),
        "responses": (3, ["OperationReply"]),
    },
    "WatchCreate": {"key": (1, "bytes"), "range_end": (2, "bytes"), "filters": (5, ["int32"])},
    "Watch": {"create_request": (1, "WatchCreate")},
    "Event": {"kv": (2, "KeyValue")},
    "WatchReply": {
        "canceled": (4, "bool"),
        "cancel_reason": (6, "string"),
        "events": (11, ["Event"]),
    },
    "Compaction": {"revision": (1, "int64")},
    "StatusReply": {
        "header": (1, "Header"),
        "db_size": (3, "int64"),
        "db_size_in_use": (9, "int64"),
    },
    "Login": {"name": (1, "string"), "password": (2, "string")},
    "LoginReply": {"token": (2, "string")},
}


def message_classes(messages: Mapping[str, Fields]) -> dict[str, Any]:
    """Return the class of each message, by its name."""
    # With proto2, a field that is set to 0 is sent. etcd needs that for the members of a oneof.
    file = descriptor_pb2.FileDescriptorProto(name="etcd", syntax="proto2")
    for name, fields in messages.items():
        message = file.message_type.add(name=name)
        for field, (number, given) in fields.items():
            label = "LABEL_REPEATED" if isinstance(given, list) else "LABEL_OPTIONAL"
            kind = given[0] if isinstance(given, list) else given
            typed = {"type_name": kind} if kind in messages else {"type": f"TYPE_{kind.upper()}"}
            message.field.add(name=field, number=number, label=label, **typed)
    classes: dict[str, Any] = message_factory.GetMessages([file], descriptor_pool.DescriptorPool())
    return classes


_CLASSES = message_classes(_MESSAGES)


def encode(message: str, /, **fields: object) -> bytes:
    encoded: bytes = _CLASSES[message](**fields).SerializeToString()
    return encoded


def decode(message: str, encoded: bytes) -> Any:
    """Raises protobuf's `DecodeError`."""
    return _CLASSES[message].FromString(encoded)
