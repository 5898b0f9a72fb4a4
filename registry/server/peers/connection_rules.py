"""Checks that a call arrives over a trusted connection, for calls where a token is not enough."""

from typing import Any

from registry.calls.base import WITH_TOKEN, Call, LeaderCall, TokenEnvelope, decode
from registry.calls.cluster import ClockCall, HealthCall, LeavingCall, PeersCall, RemoveCall
from registry.calls.credentials import CertificateCall, KeysCall, ServerTokenCall
from registry.calls.datacenters import RelayCall
from registry.calls.log_engines import MovedCall, SealCall
from registry.calls.self_checks import OwnFindingsCall
from registry.errors import Rejected
from registry.rpc.caller import RemoteClient
from registry.rpc.security import SecurityRules

KEYS_NEED_KEY = "gossip keys are only sent over a connection that proves the gossip key"

_NOT_RELAYED = (KeysCall.method, CertificateCall.method)


def validate_caller(caller: RemoteClient, call: Call[Any], rules: SecurityRules) -> None:
    """Raise `Rejected` if the call needs a server's certificate or the gossip key."""
    match call:
        case PeersCall() | LeavingCall() | RemoveCall(comes_back=True):
            caller.validate_server()
        case SealCall() | MovedCall() | HealthCall() | ServerTokenCall():
            caller.validate_server()
        case OwnFindingsCall() | ClockCall():
            caller.validate_server()
        case LeaderCall(hop=hop) if hop:
            caller.validate_server()
        case KeysCall() if rules.has_gossip_key and not caller.has_gossip_key:
            raise Rejected(KEYS_NEED_KEY)
        case RelayCall() if _relayed_method(call) in _NOT_RELAYED:
            raise Rejected("certificates and gossip keys are not relayed between datacenters")


def _relayed_method(call: RelayCall) -> str:
    if call.relayed == WITH_TOKEN:
        return decode(call.content, TokenEnvelope).method
    return call.relayed
