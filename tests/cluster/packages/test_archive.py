"""The archive runs a secured cluster in a minimal Debian, without Python and without a network.

It needs root, debootstrap, whatever `make archive` needs, and the archive's version of Python on
the path, for the comparison with pip. The commands of the installation are those of `install.md`.
"""

import os
import re
import shutil
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from registry.testing.process import wait_until
from tools.releases.archive import PYTHON, build_archive
from tools.releases.dist import REPOSITORY, build_wheels

pytestmark = pytest.mark.campaign

PACKED_BYTES_MAX = 100_000_000
CURRENT = "/opt/registry-current"

#: Runs as the first process of new namespaces, so that its end also ends all agents.
_BOOT = """
ip link set lo up
mount -t proc proc "$0/proc"
mount --rbind /dev "$0/dev"
echo ready
read -r line
"""

#: Authorities and certificates for two HTTPS servers. The host trusts only the first.
_AUTHORITIES = """
cd /tmp
for name in known unknown; do
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=$name -keyout $name.key -out $name.crt \
        -addext subjectAltName=IP:127.0.0.1
done
cp known.crt /usr/local/share/ca-certificates/
update-ca-certificates
openssl s_server -www -accept 9001 -key known.key -cert known.crt >/dev/null 2>&1 &
openssl s_server -www -accept 9002 -key unknown.key -cert unknown.crt >/dev/null 2>&1 &
"""

_CLUSTER = """
registry init
cat >registry-cluster/hosts/server-1/checks.hcl <<'END'
enable_local_script_checks = true
checks = [
  { name = "script", args = ["env"], interval = "1s" },
  { name = "known", http = "https://127.0.0.1:9001", interval = "1s" },
  { name = "unknown", http = "https://127.0.0.1:9002", interval = "1s" },
]
END
for h in server-1 server-2 server-3; do
    registry agent -config-dir=registry-cluster/hosts/$h >>registry-cluster/data/$h.log 2>&1 &
done
registry init -create-tokens
"""

_GET = """
import sys, urllib.request
token = open("registry-cluster/admin/management.token").read().strip()
request = urllib.request.Request(sys.argv[1], headers={"X-Consul-Token": token})
print(urllib.request.urlopen(request).read().decode())
"""

#: The variables of the agents. Those of Python name places that do not exist.
_VARIABLES = ("PATH=/usr/local/bin:/usr/sbin:/usr/bin", "PYTHONHOME=/none", "PYTHONPATH=/none")


class Host:
    """A root directory with its own processes, mounts and network."""

    def __init__(self, root: Path, pid: int) -> None:
        self.root = root
        spaces = f"/proc/{pid}/ns"
        self._enter = ("nsenter", f"--target={pid}", "-m", "-n", f"--pid={spaces}/pid_for_children")

    def run(self, script: str, *words: str, user: str = "nobody") -> str:
        chroot = ("chroot", f"--userspec={user}:nogroup", self.root, "env", "-iC/tmp", *_VARIABLES)
        command = [*self._enter, *chroot, "bash", "-ec", script, "bash", *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def administer(self, script: str) -> str:
        return self.run(f". registry-cluster/admin/env.sh\n{script}")

    def get(self, url: str) -> str:
        return self.run(f'{CURRENT}/bin/python -c "$@"', _GET, url)

    def check(self, name: str) -> str:
        return self.get(f"http://127.0.0.11:8500/v1/agent/checks?filter=Name=={name}")


@pytest.fixture(scope="module")
def archive(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("archive")
    new_plugin = [sys.executable, "-m", "registry", "plugins", "new", "-with=command", "guard"]
    subprocess.run(new_plugin, cwd=directory, capture_output=True, check=True)
    return build_archive(directory / "dist", [str(directory / "registry-guard")])


def name_of(archive: Path) -> str:
    return archive.name.partition("-linux-")[0]


@pytest.fixture(scope="module")
def host(archive: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    """A host with a running cluster, whose user is `nobody` and whose `/opt` is read-only."""
    assert os.geteuid() == 0, "needs root"
    root = tmp_path_factory.mktemp("debian")
    root.chmod(0o755)
    options = ("--variant=minbase", "--include=ca-certificates", "bookworm")
    subprocess.run(["debootstrap", *options, root], capture_output=True, check=True)
    assert not list(root.glob("usr/bin/python*"))
    shutil.copytree(archive.parent, root / "root", dirs_exist_ok=True)
    page = (REPOSITORY / "registry/docs/install.md").read_text().partition("### On a host")[2]
    steps = re.findall(r"^\$ (?:sudo )?(.*)", page.partition("\n## ")[0], re.M)
    steps[0] = f"build={name_of(archive)}"
    boot = ["unshare", "--mount", "--net", "--pid", "--fork", "sh", "-ec", _BOOT, root]
    with subprocess.Popen(boot, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as first:
        assert first.stdout.readline() == b"ready\n"
        host = Host(root, first.pid)
        host.run("\n".join(["cd /root", "sha256sum --check *.sha256", *steps]), user="root")
        host.run("mount --bind -o ro /opt /opt\n" + _AUTHORITIES, user="root")
        host.run(_CLUSTER)
        yield host


def test_the_archive_is_small(archive: Path) -> None:
    print(f"\npacked: {archive.stat().st_size / 1e6:.1f} MB")
    assert archive.stat().st_size <= PACKED_BYTES_MAX


def test_each_package_has_its_version_and_licence(host: Host, archive: Path) -> None:
    build = host.root / "opt" / name_of(archive)
    names = {line.split()[0] for line in (build / "VERSIONS").read_text().splitlines()}
    assert {"python", "openssl", "registry-agent", "registry-guard", "rocksdict"} <= names
    missing = {name for name in names if not (build / "licenses" / name).is_dir()}
    assert missing <= {"libsqlite"}  # it is in the public domain


def test_the_agents_have_their_name_and_need_not_compile(host: Host) -> None:
    names = host.run("for f in registry-cluster/data/*.pid; do cat /proc/$(cat $f)/comm; done")
    assert names.split() == ["registry"] * 3
    imports = host.run(f"{CURRENT}/isolated/python -v -c 'import registry.agent.process.main' 2>&1")
    sources = re.findall(r"code object from '?(.*?)'?$", imports, re.M)
    assert sources
    assert all(each.endswith(".pyc") for each in sources)


def test_a_script_gets_the_variables_of_the_host(host: Host) -> None:
    wait_until(lambda: '"passing"' in host.check("script"), "the script passes")
    output = host.check("script")
    assert all(f"{each}\\n" in output for each in _VARIABLES)
    assert not re.search("/opt/|SSL_|LD_", output)


def test_https_trusts_only_the_authorities_of_the_host(host: Host) -> None:
    wait_until(lambda: '"passing"' in host.check("known"), "the known server passes")
    wait_until(lambda: "failed to verify certificate" in host.check("unknown"), "a refusal")
    # Checks search for authorities themselves. A plugin relies on the defaults of Python.
    assert "s_server" in host.get("https://127.0.0.1:9001")
    with pytest.raises(AssertionError, match="CERTIFICATE_VERIFY_FAILED"):
        host.get("https://127.0.0.1:9002")
    chosen = f'SSL_CERT_FILE=unknown.crt {CURRENT}/bin/python -c "$@"'
    assert "s_server" in host.run(chosen, _GET, "https://127.0.0.1:9002")


def test_a_release_with_a_secret(host: Host) -> None:
    rendered = host.administer("""
        mkdir -p config/web; echo 'pool: 5' >config/web/default.yaml
        registry release apply config -m First
        printf %s hunter2 | registry release set web -secret db.password=-
        registry appconfig render web -format=properties
    """)
    assert {"db.password=hunter2", "pool=5"} <= set(rendered.splitlines())


def test_the_ui(host: Host) -> None:
    script = re.search(r'src="(?:\./|/ui/)?(.*?\.js)"', host.get("http://127.0.0.11:8500/ui/"))
    assert len(host.get(f"http://127.0.0.11:8500/ui/{script[1]}")) > 1000


def test_the_plugin_of_a_team_runs_and_a_server_may_restart(host: Host) -> None:
    assert "entry point" in host.administer("registry plugins info guard")
    assert "Yes" in host.administer("registry operator ok-to-stop server-1")


def seconds_until_ready(program: Path, directory: Path) -> float:
    """Start a server, and return how long systemd would wait for it."""
    flags = f"-server -bootstrap -bind=127.0.0.77 -client=127.0.0.77 -data-dir={directory}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"{directory}.sock")
        systemd.settimeout(60)
        variables = {"NOTIFY_SOCKET": systemd.getsockname()}
        start = time.monotonic()
        command = [program, "agent", *flags.split()]
        with subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL) as agent:
            try:
                while b"READY=1" not in systemd.recv(4096):
                    pass
                return time.monotonic() - start
            finally:
                agent.kill()


def test_the_agent_starts_as_fast_as_one_from_pip(archive: Path, tmp_path: Path) -> None:
    """Both have the same version of Python, and the same packages."""
    subprocess.run(["tar", "-xzf", archive, "-C", tmp_path], check=True)
    build, venv = tmp_path / name_of(archive), tmp_path / "venv"
    python = shutil.which(f"python{PYTHON}")
    assert python, f"put python{PYTHON} on the path"
    subprocess.run([python, "-m", "venv", venv], check=True)
    wheels = build_wheels(tmp_path)
    del wheels[REPOSITORY / "plugins/registry-agent-client"]
    packages = (wheels.pop(REPOSITORY), archive.parents[1] / "registry-guard")
    install = [venv / "bin/pip", "install", "-qc", REPOSITORY / "constraints.txt"]
    subprocess.run([*install, *packages, *wheels.values()], check=True)
    times: dict[Path, list[float]] = {build: [], venv: []}
    for number in range(9):
        for root, each in times.items():
            data = tmp_path / f"{root.name[0]}{number}"
            each.append(seconds_until_ready(root / "bin/registry", data))
    ours, of_pip = map(statistics.median, times.values())
    print(f"\nstart: {ours:.2f} s from the archive, {of_pip:.2f} s from pip")
    assert ours < of_pip * 1.1  # medians of one program differ by that much
