"""What the connection of a call must have proved, whatever the token of the call allows."""

from __future__ import annotations

from typing import Any

from registry.errors import Rejected
from registry.rpc.caller import Caller
from registry.rpc.security import SecurityRules
from registry.server.peers import calls

KEYS_NEED_KEY = "gossip keys are only sent over a connection that proves the gossip key"

_NOT_RELAYED = (calls.KeysCall.method, calls.CertificateCall.method)


def validate_caller(caller: Caller, call: calls.Call[Any], rules: SecurityRules) -> None:
    """Raise `Rejected` if the call needs a server's certificate or the gossip key."""
    match call:
        case calls.PeersCall() | calls.LeavingCall() | calls.RemoveCall(comes_back=True):
            caller.validate_server()
        case calls.SealCall() | calls.MovedCall() | calls.HealthCall() | calls.ServerTokenCall():
            caller.validate_server()
        case calls.LeaderCall(hop=hop) if hop:
            caller.validate_server()
        case calls.KeysCall() if rules.has_gossip_key and not caller.has_gossip_key:
            raise Rejected(KEYS_NEED_KEY)
        case calls.RelayCall() if _relayed_method(call) in _NOT_RELAYED:
            raise Rejected("certificates and gossip keys are not relayed between datacenters")


def _relayed_method(call: calls.RelayCall) -> str:
    if call.relayed == calls.WITH_TOKEN:
        return calls.decode(call.content, calls.TokenEnvelope).method
    return call.relayed
