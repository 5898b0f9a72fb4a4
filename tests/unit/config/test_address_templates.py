"""Address templates, expanded on a fictional machine."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from registry.config.address_templates import (
    Interface,
    expand,
    host_interfaces,
    private_ipv4,
    public_ipv6,
)

UP = ("up", "broadcast", "multicast")
#: The flags and addresses of each interface. The default route uses eth0.
INTERFACES = {
    "lo": (("up", "loopback", "running"), "127.0.0.1/8 ::1/128"),
    "docker0": (UP, "172.17.0.1/16"),
    "eth0": (UP, "10.0.0.5/24 10.0.0.77/32 fd00::5/64 fe80::5/64"),
    "eth1": (UP, "192.168.7.9/20 169.254.3.4/16 2001:4860::9/64"),
    "ens5": (UP, "8.8.4.4/28 198.51.100.7/24 2a01:4f8::4/56"),
    "eth3": (UP[1:], "172.16.0.3/12"),
    "tun0": (("up", "pointtopoint", "multicast"), "100.64.0.2/32"),
}
MACHINE = [
    Interface(
        name=name, address=ip, prefix_length=int(bits), flags=flags, is_default=name == "eth0"
    )
    for name, (flags, addresses) in INTERFACES.items()
    for ip, bits in (address.split("/") for address in addresses.split())
]


def test_results_are_those_of_go_sockaddr() -> None:
    lines = Path(__file__).with_name("address_templates.tsv").read_text().splitlines()
    expected = {}
    found = dict[str, str | None]()
    for line in (line for line in lines if line and not line.startswith("#")):
        template, *output = (part.encode().decode("unicode_escape") for part in line.split("\t"))
        expected[template] = output[0].removesuffix("$") if output else None
        try:
            found[template] = expand(template, MACHINE)
        except ValueError:
            found[template] = None
    assert len(expected) > 200
    assert found == expected


def test_all_private_addresses_include_those_of_interfaces_that_are_down() -> None:
    found = expand("{{ GetPrivateIPs }}", MACHINE).split()
    assert found[:4] == ["172.16.0.3", "172.17.0.1", "192.168.7.9", "10.0.0.5"]
    assert set(found[4:]) == {"10.0.0.77", "100.64.0.2", "fd00::5", "2001:4860::9"}


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        pytest.param('{{ GetInterfaceIP "lo" }}', "127.0.0.1", id="loopback"),
        pytest.param('{{ GetInterfaceIP "ens5" }}', "198.51.100.7", id="documentation network"),
        pytest.param("{{ GetDefaultInterfaces | limit 2 }}", "10.0.0.5 10.0.0.77", id="list"),
        pytest.param('{{ offset "-1" . }}', "100.64.0.2", id="offset as in the manual"),
        pytest.param('{{ Attr "name" (index . 0) }}', "lo", id="Attr as in the manual"),
        pytest.param("provider=x key={{a", "provider=x key={{a", id="discovery provider"),
    ],
)
def test_departures_from_go_sockaddr(template: str, expected: str) -> None:
    assert expand(template, [item for item in MACHINE if item.address != "8.8.4.4"]) == expected


@pytest.mark.parametrize(
    ("template", "reason"),
    [
        pytest.param("{{ GetIP }}", 'function "GetIP" is not supported', id="unknown source"),
        pytest.param('{{ define "a" }}{{ end }}', '"define" is not supported', id="define"),
        pytest.param("{{ range . }}{{ break }}{{ end }}", '"break" is not', id="break"),
        pytest.param("{{ range . }}{{ .MTU }}{{ end }}", 'field ".MTU" is not', id="field"),
        pytest.param('{{ printf "%03d" 1 }}', 'format "%03d" is not supported', id="format"),
        pytest.param('{{ printf "%d" "a" }}', "%d cannot print a string", id="wrong format"),
        pytest.param("{{ 1.5 }}", "1.5 is not supported", id="fraction"),
        pytest.param("{{ }}", "unexpected }} at character 4", id="empty"),
        pytest.param("{{ if . }}", "{{ end }} is missing", id="no end"),
        pytest.param('{{ GetInterfaceIP "x }}', "a quote is not closed", id="quote"),
        pytest.param("{{ GetInterfaceIP }}", "needs 1 argument", id="argument"),
        pytest.param('{{ GetPrivateIP | attr "name" }}', "of attr cannot be a string", id="type"),
        pytest.param('{{ attr "x" . }}', 'attribute "x"', id="attribute"),
        pytest.param('{{ sort "x" . }}', 'sort key "x"', id="sort"),
        pytest.param('{{ include "x" "y" . }}', 'selector "x"', id="selector"),
        pytest.param('{{ include "flags" "x" . }}', 'flag "x"', id="flag"),
        pytest.param('{{ include "name" "(" . }}', "missing closing )", id="pattern"),
        pytest.param("{{" + "(" * 400 + "1" + ")" * 400 + "}}", "too deeply", id="deep"),
    ],
)
def test_errors(template: str, reason: str) -> None:
    with pytest.raises(ValueError, match="template") as caught:
        expand(template, MACHINE)
    assert reason in str(caught.value)


def test_addresses_to_advertise_for_a_wildcard() -> None:
    running = [
        item if item.name == "docker0" else Interface(name=item.name, address=item.address)
        for item in MACHINE
        if item.name in ("lo", "docker0", "eth1")
    ]
    assert private_ipv4(running) == ["192.168.7.9"]
    assert public_ipv6(running) == ["2001:4860::9"]


def test_this_machine_has_a_loopback_address() -> None:
    found = {item.address: item for item in host_interfaces()}
    assert "up" in found["127.0.0.1"].flags
    assert found["127.0.0.1"].prefix_length == 8


@pytest.mark.slow
def test_interfaces_are_read_in_the_order_of_their_indexes() -> None:
    if not shutil.which("ip") or subprocess.run(["unshare", "-rn", "true"], check=False).returncode:
        pytest.skip("needs network namespaces")
    script = """
        ip link add only6 type veth peer name eth0
        ip link set only6 addrgenmode none
        ip link set eth0 addrgenmode none up
        ip link add vpn type veth peer name unused
        ip link set vpn addrgenmode none up
        ip address add fd00::1/64 dev only6
        ip address add 10.0.0.5/24 dev eth0
        ip address add 10.0.0.6/32 dev eth0 label eth0:1
        ip address add 10.8.0.1/16 dev vpn
        ip route add 0.0.0.0/1 dev vpn
        ip route add default via 10.0.0.1 dev eth0
        "$0" -c "$1"
    """
    program = (
        "import msgspec; from registry.config.address_templates import host_interfaces;"
        "print(msgspec.json.encode(host_interfaces()).decode())"
    )
    output = subprocess.check_output(
        ["unshare", "-rn", "sh", "-ec", script, sys.executable, program]
    )
    found = msgspec.convert(json.loads(output), list[Interface])
    assert [(item.name, str(item), item.flags, item.is_default) for item in found] == [
        ("eth0", "10.0.0.5/24", UP, True),
        ("eth0", "10.0.0.6", UP, True),
        ("only6", "fd00::1/64", UP[1:], False),
        ("vpn", "10.8.0.1/16", UP, False),
    ]
