"""Chooses the source address of connections to other agents, because firewalls may check it."""

import ipaddress


def source_address(bind_ip: str, peer_host: str) -> tuple[str, int] | None:
    """Return the `local_addr` for a connection to `peer_host`, or None to let the system choose.

    The system chooses if `bind_ip` is a wildcard or "", or cannot reach the peer: because it is of
    the other family, or is a loopback address and the peer's is not.
    """
    try:
        source = ipaddress.ip_address(bind_ip)
        peer = ipaddress.ip_address(peer_host)
    except ValueError:
        return None
    can_reach = source.version == peer.version and (peer.is_loopback or not source.is_loopback)
    return (bind_ip, 0) if can_reach and not source.is_unspecified else None
