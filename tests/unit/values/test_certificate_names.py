"""Which names in a certificate are those of a server."""

import itertools

from registry.values.encryption.certificate_names import client_name_error, covers


def test_only_two_names_cover_a_server_and_no_client_gets_them() -> None:
    labels = ("server", "*", "s*", "dc1", "consul", "")
    names = [".".join(each) for n in range(1, 5) for each in itertools.product(labels, repeat=n)]
    covering = [name for name in names if covers([name], "server.dc1.consul")]
    assert covering == ["server.dc1.consul", "*.dc1.consul"]
    for name in covering:
        assert client_name_error(name.upper(), "consul.")
