"""Virtual machines with their own kernels, clocks and disks, in a network namespace of their own.

A power cut is a SIGKILL to qemu. The machine loses whatever its kernel had not sent to the disk.
What the kernel had sent is kept, so the disk behaves like one without a volatile cache.

qemu emulates the processor. That is slow, but needs no KVM, which many virtual hosts lack.
"""

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

from support.network import netns
from support.power import images
from support.power.images import AGENT_ENDED, Images

_BRIDGE = "hub"


def unavailable_reason() -> str:
    """Return why such machines cannot run here, or "" if they can."""
    if not os.path.exists("/dev/net/tun"):
        return "no /dev/net/tun, which connects the virtual machines"
    return netns.unavailable_reason() or images.unavailable_reason()


@contextmanager
def own_network() -> Iterator[None]:
    """Move this thread into a new network namespace, with a bridge for the machines.

    Threads and processes that it starts inherit the namespace, which ends with the last of them.
    """
    with open("/proc/thread-self/ns/net", "rb") as former:
        os.unshare(os.CLONE_NEWNET)
        try:
            netns.run_ip("link", "set", "lo", "up")
            # Otherwise the bridge takes the hardware address of a machine's cable.
            netns.run_ip(
                "link",
                "add",
                "name",
                _BRIDGE,
                "address",
                "52:54:00:00:00:fe",
                "up",
                "type",
                "bridge",
            )
            netns.run_ip("address", "add", f"{address_of(254)}/24", "dev", _BRIDGE)
            yield
        finally:
            os.setns(former, os.CLONE_NEWNET)


def address_of(number: int) -> str:
    return f"10.83.0.{number}"


class Machine:
    """A machine that runs one agent. Create it within `own_network`, and `cut` it at the end."""

    def __init__(self, name: str, number: int, shared: Images, directory: Path) -> None:
        self.name = name
        self.address = address_of(number)
        self.disk = directory / f"{name}.ext4"
        self.console = directory / f"{name}.log"
        #: How far the machine's clock is ahead, from its next start.
        self.clock_error = timedelta()
        self._number = number
        self._shared = shared
        self._cable = f"cable{number}"
        self._qemu: subprocess.Popen[bytes] | None = None
        self._console_start = 0
        self.console.touch()
        netns.run_ip("tuntap", "add", "dev", self._cable, "mode", "tap")
        netns.run_ip("link", "set", self._cable, "master", _BRIDGE, "up")

    @property
    def is_on(self) -> bool:
        return self._qemu is not None

    def power_on(self, build: str) -> None:
        """Boot, and start the agent from `/opt/BUILD`. Does not wait."""
        assert not self.is_on
        self._console_start = self.console.stat().st_size
        clock = datetime.now(UTC) + self.clock_error
        variables = f"name={self.name} address={self.address} build={build}"
        options = {
            "-m": "768",
            "-cpu": "Westmere,+rdrand",
            "-display": "none",
            "-serial": "stdio",
            "-rtc": f"base={clock:%Y-%m-%dT%H:%M:%S}",
            "-kernel": self._shared.kernel,
            "-initrd": self._shared.initramfs,
            # A kernel that has to wait for the host's cores would take its timer for broken.
            "-append": f"console=ttyS0 quiet no_timer_check mitigations=off {variables}",
            "-netdev": f"tap,id=lan,ifname={self._cable},script=no,downscript=no",
            "-device": f"virtio-net-pci,netdev=lan,romfile=,mac=52:54:00:00:00:{self._number:02x}",
        }
        command = ["qemu-system-x86_64", "-nodefaults", "-no-reboot"]
        command += [str(word) for option in options.items() for word in option]
        command += ["-drive", f"if=virtio,format=raw,file={self._shared.builds},readonly=on"]
        command += ["-drive", f"if=virtio,format=raw,file={self.disk}"]
        with self.console.open("ab") as console:
            self._qemu = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=console, stderr=console
            )

    def log(self) -> str:
        """Return the console's output since the machine was last powered on."""
        with self.console.open("rb") as console:
            console.seek(self._console_start)
            return console.read().decode(errors="replace")

    def assert_running(self) -> None:
        """Fail if the machine is on, and it or its agent has ended by itself."""
        if self._qemu is not None:
            has_ended = self._qemu.poll() is not None or AGENT_ENDED in self.log()
            assert not has_ended, f"{self.name} has ended:\n{self.log()[-3000:]}"

    def is_ahead(self) -> bool:
        """Whether the agent's last log line is more than an hour ahead of the host's clock."""
        logged = datetime.fromisoformat(re.findall(r"(\S+Z) \[", self.log())[-1])
        return logged - datetime.now(UTC) > timedelta(hours=1)

    def received_bytes(self) -> int:
        """Return how much the network has sent to this machine, over all of its starts."""
        lines = Path("/proc/thread-self/net/dev").read_text().splitlines()
        (line,) = (each for each in lines if f"{self._cable}:" in each)
        return int(line.partition(":")[2].split()[8])


def cut(*machines: Machine) -> None:
    """Cut the power of these machines at the same moment."""
    running = [qemu for machine in machines if (qemu := machine._qemu)]
    for qemu in running:
        qemu.kill()
    for qemu in running:
        qemu.wait()
    for machine in machines:
        machine._qemu = None
