"""The API's spelling of names."""

_ACRONYMS = {
    "id": "ID",
    "ids": "IDs",
    "kv": "KV",
    "http": "HTTP",
    "tls": "TLS",
    "tcp": "TCP",
    "udp": "UDP",
    "ttl": "TTL",
    "grpc": "GRPC",
    "h2ping": "H2Ping",
    "os": "OS",
    "uri": "URI",
}


def api_name(name: str) -> str:
    """Return the API's spelling of a field name: "ServiceID" for "service_id"."""
    words = name.removesuffix("_ns").split("_")  # the API's names have no unit suffix
    return "".join(_ACRONYMS.get(word, word.capitalize()) for word in words)
