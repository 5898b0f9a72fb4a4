"""What a virtual machine boots: Debian's cloud kernel, an initramfs, and two ext4 disks.

The initramfs has busybox, and the host's bash and C library, which the archive expects of a host.
The first disk is `/opt`, read-only and shared: it has one directory for each build of the agent.
The second disk is `/var/lib`, with the machine's configuration and its data directory.
"""

import os
import platform
import re
import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

#: Names the folder into which `dpkg -x` has unpacked the kernel's package. The default is `/`.
KERNEL_VARIABLE = "REGISTRY_TEST_KERNEL"

#: Printed on the console, before the agent's own first line.
HAS_DATA_DIRECTORY = "the data directory exists"
#: Printed on the console if the agent exits. Nothing starts it again.
AGENT_ENDED = "the agent has ended with status"

_PROGRAMS = {
    "qemu-system-x86_64": "qemu-system-x86",
    "busybox": "busybox-static",
    "mkfs.ext4": "e2fsprogs",
    "debugfs": "e2fsprogs",
}

_MODULES = (
    *("virtio", "virtio_ring", "virtio_pci_modern_dev", "virtio_pci_legacy_dev", "virtio_pci"),
    *("virtio_blk", "failover", "net_failover", "virtio_net"),
)

#: Beside the libraries of bash and busybox. They lie in the same directory as `libc.so.6`.
_LIBRARIES = (
    *("libm.so.6", "libdl.so.2", "libpthread.so.0", "librt.so.1", "libutil.so.1"),
    *("libgcc_s.so.1", "libstdc++.so.6"),
)

#: The kernel passes `name`, `address` and `build` from its command line as variables.
_INIT = f"""#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
depmod
modprobe -a {" ".join(_MODULES)}
hostname $name
ip link set lo up
ip address add $address/24 dev eth0
ip link set eth0 up
mount -t ext4 -o ro /dev/vda /opt
mount -t ext4 /dev/vdb /var/lib
(until [ -d /var/lib/registry ]; do sleep 0.5; done; echo "{HAS_DATA_DIRECTORY}") &
/opt/$build/bin/registry agent -config-dir=/etc/registry.d
echo "{AGENT_ENDED} $?"
exec sleep 86400
"""


class Images(NamedTuple):
    """The files that all machines share."""

    kernel: Path
    initramfs: Path
    builds: Path


def unavailable_reason() -> str:
    """Return why the images cannot be made and run on this machine, or "" if they can."""
    if platform.machine() != "x86_64":
        return "the virtual machines need an x86-64 host, because they use its C library"
    for program, package in _PROGRAMS.items():
        if shutil.which(program) is None:
            return f"no `{program}` program (Debian package {package})"
    if _kernel() is None:
        return (
            "no cloud kernel: install Debian's linux-image-cloud-amd64, or unpack the package that "
            f"it depends on with `dpkg -x` and set {KERNEL_VARIABLE} to that folder"
        )
    return ""


def make_images(directory: Path, builds: Path) -> Images:
    """Make the shared images in `directory`. `builds` has one unpacked archive for each build."""
    kernel = _kernel()
    assert kernel is not None, unavailable_reason()
    images = Images(kernel, directory / "initramfs", directory / "builds.ext4")
    root = directory / "root"
    _fill_root(root, kernel)
    names = "\n".join(str(path.relative_to(root)) for path in sorted(root.rglob("*")))
    with images.initramfs.open("wb") as file:
        command = ["busybox", "cpio", "-o", "-H", "newc"]
        subprocess.run(command, input=names.encode(), stdout=file, cwd=root, check=True)
    make_disk(images.builds, builds)
    return images


def make_disk(image: Path, content: Path) -> None:
    """Make a sparse ext4 image with the files of `content`, and with the defaults of ext4."""
    _run("mkfs.ext4", "-q", "-d", content, image, "2G")


def copy_from_disk(image: Path, directory: str, target: Path) -> None:
    """Copy a directory from the disk of a machine that is off, as its next start would find it."""
    target.mkdir()
    copy = target / "disk"
    _run("cp", "--sparse=always", image, copy)
    _run("e2fsck", "-p", "-E", "journal_only", copy)
    _run("debugfs", "-R", f'rdump {directory} "{target}"', copy)
    copy.unlink()


def _kernel() -> Path | None:
    root = Path(os.environ.get(KERNEL_VARIABLE, "/"))
    return max(root.glob("boot/vmlinuz-*-cloud-amd64"), default=None)


def _fill_root(root: Path, kernel: Path) -> None:
    for name in ("bin", "dev", "etc", "opt", "proc", "sys", "tmp", "usr", "var/lib"):
        (root / name).mkdir(parents=True)
    (root / "usr/bin").symlink_to("../bin")
    (root / "etc/registry.d").symlink_to("/var/lib/config")
    (root / "init").write_text(_INIT)
    (root / "init").chmod(0o755)

    programs = [str(shutil.which(name)) for name in ("bash", "busybox")]
    for program in programs:
        shutil.copy(program, root / "bin")
    # `ldd` fails for a static busybox, and still lists the libraries of bash.
    listing = subprocess.run(["ldd", *programs], capture_output=True, text=True, check=False).stdout
    libraries = [Path(each) for each in re.findall(r"(/\S+) \(0x", listing)]
    libc = next(each for each in libraries if each.name == "libc.so.6")
    for library in [*libraries, *map(libc.with_name, _LIBRARIES)]:
        copy = root / library.relative_to("/")
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, copy)

    modules = Path("lib/modules", kernel.name.removeprefix("vmlinuz-"))
    (root / modules).mkdir(parents=True)
    for name in _MODULES:
        for module in (kernel.parents[1] / modules).rglob(f"{name}.ko*"):
            shutil.copy(module, root / modules)


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
