"""The first byte of a connection to the server port names its protocol."""


def is_own_first_byte(byte: int) -> bool:
    """Return whether the agents' own protocol begins with this byte, or may do so in the future.

    The protocol uses "r" (its preface), 0x16 (a TLS handshake), and the bytes from 0x80 up.
    """
    return byte in b"r\x16" or byte >= 0x80
