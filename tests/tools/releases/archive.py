"""Builds the archive for hosts: a Python, the agent, our plugins and the systemd unit.

    python -m tools.releases.archive DIRECTORY [REQUIREMENT ...]

Python comes from conda-forge, and pip installs the rest. conda-pack does not fit, because its
archives must be rewritten after unpacking, or be built for one path.

    bin/             the launchers in `archive_files`: registry, python and pip
    libexec/python   the interpreter
    pyvenv.cfg       turns off the user's site-packages
    isolated/python  a link to the interpreter, and the `sys.executable` of the registry
    isolated/python._pth  makes that link ignore PYTHONHOME and PYTHONPATH

Files, unlike options and variables, also apply to each Python that the registry or a plugin starts.
Python looks for `pyvenv.cfg` one directory above its executable, so no executable lies at the top.
pip does not use the link, because it needs PYTHONPATH to build a package.
"""

import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import time
from collections.abc import Iterator, Sequence
from importlib.metadata import distributions
from pathlib import Path
from tempfile import TemporaryDirectory

from registry import __version__
from tools.releases.dist import REPOSITORY, build_wheels

#: Of the versions that we test, the one whose support ends last.
PYTHON = (REPOSITORY / ".python-version").read_text().strip()
#: The oldest C library that the archive runs on. `install.md` names it.
GLIBC = (2, 28)

FILES = Path(__file__).with_name("archive_files")
_LIBRARY = f"lib/python{PYTHON}"
_CONSTRAINTS = REPOSITORY / "constraints.txt"
_INSTALLERS = ("micromamba", "mamba", "conda")

#: Packages that come with conda-forge's Python. The host has authorities, time zones and libgcc.
_UNUSED_PACKAGES = re.compile(
    "ca-certificates|tzdata|libgcc.*|libgomp|_openmp_mutex|ld_impl.*"
    "|tk|readline|ncurses|libpython|python_abi"
)
_UNUSED_FILES = (
    *("bin", "conda-meta", "etc", "man", "sbin", "share", "ssl", "*compiler_compat", "*-conda-*"),
    *("lib/*.a", "lib/cmake", "lib/pkgconfig", "lib/libpython*", "lib/terminfo"),
    *(f"{_LIBRARY}/{name}" for name in ("config-*", "curses", "idlelib", "tkinter", "turtle*")),
    *(f"{_LIBRARY}/lib-dynload/{name}*" for name in ("_curses", "_test", "_tkinter", "readline")),
    f"{_LIBRARY}/site-packages/conda-site.pth",
    f"{_LIBRARY}/site-packages/*.dist-info/direct_url.json",
    "**/__pycache__",
)


def build_archive(target: Path, requirements: Sequence[str] = ()) -> Path:
    """Build the archive and its checksum in the directory `target`, and return the archive."""
    name = f"registry-{__version__}-{time.strftime('%Y%m%d%H%M%S', time.gmtime())}"
    with TemporaryDirectory() as directory:
        root = Path(directory).resolve() / name
        print(f"Installing Python {PYTHON}...", flush=True)
        _install_python(root)
        print("Installing the agent and its plugins...", flush=True)
        _install_packages(root, requirements)
        print("Compiling and packing...", flush=True)
        _write_versions(root, _keep_used_conda_packages(root))
        _make_movable(root)
        _compile(root)
        # The move shows that nothing depends on the path of the build.
        moved = root.rename(root.with_name("moved"))
        _run(moved / "bin/registry", "plugins", "check")
        return pack(moved, name, target)


def _run(*command: str | Path) -> None:
    """Run a step of the build, and show its output only if it fails."""
    variables = {k: v for k, v in os.environ.items() if not k.startswith("PYTHON")}
    variables |= {"CONDA_OVERRIDE_GLIBC": "{}.{}".format(*GLIBC), "PYTHONNOUSERSITE": "1"}
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout}{done.stderr}The archive was not built: see the error above.")


def _install_python(root: Path) -> None:
    installer = next(filter(None, map(shutil.which, _INSTALLERS)), None)
    if sys.platform != "linux" or installer is None:
        sys.exit("To build the archive, you need Linux, and micromamba, mamba or conda on the PATH")
    # The build string excludes the free-threaded Python.
    python = f"python={PYTHON}.*=*_cp{PYTHON.replace('.', '')}"
    # A copy, because later steps change files, and a hard link would change the installer's cache.
    options = ("--yes", "--quiet", "--copy", "--override-channels", "--channel", "conda-forge")
    _run(installer, "create", *options, "--prefix", root, python, "pip")


def _install_packages(root: Path, requirements: Sequence[str]) -> None:
    # With this module (PEP 600), pip rejects wheels that need a newer C library.
    (root / _LIBRARY / "_manylinux.py").write_text(
        f"def manylinux_compatible(major, minor, arch):\n    return (major, minor) <= {GLIBC}\n"
    )
    install = (*_pip(root), "install", "--no-compile", "--constraint", _CONSTRAINTS)
    with TemporaryDirectory() as directory:
        wheels = build_wheels(Path(directory))
        agent = wheels.pop(REPOSITORY)
        del wheels[REPOSITORY / "plugins/registry-agent-client"]
        _run(*install, "--only-binary=:all:", agent, *wheels.values())
    add_packages(root, requirements)


def add_packages(root: Path, requirements: Sequence[str]) -> None:
    """Install further packages. Exits if they need other versions of the installed packages.

    `constraints.txt` also pins the tools of our tests, which must not constrain a plugin.
    """
    installed = distributions(path=list(map(str, root.glob("lib/python*/site-packages"))))
    held = {_name_in(package.name) for package in installed}
    pins = [line for line in _CONSTRAINTS.read_text().splitlines() if _name_in(line) in held]
    if requirements:
        with TemporaryDirectory() as directory:
            (file := Path(directory, "constraints.txt")).write_text("\n".join(pins))
            _run(*_pip(root), "install", "--no-compile", "--constraint", file, *requirements)
    _run(*_pip(root), "check")


def _name_in(pin: str) -> str:
    """Return the normalized name (PEP 503) of a package, or of a pin such as `PyYAML==6.0`."""
    return re.sub(r"[-_.]+", "-", pin.partition("==")[0]).lower()


def _pip(root: Path) -> tuple[str | Path, ...]:
    return root / "bin/python", "-P", "-m", "pip"


def _keep_used_conda_packages(root: Path) -> list[str]:
    """Delete the unused packages, copy the licences of the others, and return a line for each."""
    lines = []
    for record in sorted(root.glob("conda-meta/*.json")):
        package = json.loads(record.read_text())
        name = package["name"]
        if _UNUSED_PACKAGES.fullmatch(name):
            for file in package["files"]:
                _remove(root / file)
            continue
        lines.append(f"{name} {package['version']} (conda-forge, {package['license']})")
        source = Path(package["link"]["source"])
        for licences in (source / "info/licenses", source / "share/licenses"):
            if licences.is_dir():
                shutil.copytree(licences, root / "licenses" / name, dirs_exist_ok=True)
    return lines


def _write_versions(root: Path, conda_lines: list[str]) -> None:
    """Write `VERSIONS`, and copy the licences of the Python packages beside conda's."""
    lines = []
    for package in distributions(path=[str(root / _LIBRARY / "site-packages")]):
        lines.append(f"{package.name} {package.version}")
        info = [file for file in package.files or () if file.parts[0].endswith(".dist-info")]
        texts = [file for file in info if re.search("(?i)licen[cs]e|copying|notice", str(file))]
        # Some wheels only name their licence and its holder.
        for file in texts or [file for file in info if file.name == "METADATA"]:
            copy = root.joinpath("licenses", package.name, *file.parts[1:])
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file.locate(), copy)
    (root / "VERSIONS").write_text("\n".join([*sorted(lines, key=str.lower), *conda_lines, ""]))


def _make_movable(root: Path) -> None:
    (root / "libexec").mkdir(exist_ok=True)
    (root / f"bin/python{PYTHON}").rename(root / "libexec/python")
    for pattern in _UNUSED_FILES:
        for path in list(root.glob(pattern)):
            _remove(path)
    for directory, _, _ in os.walk(root, topdown=False):
        if not os.listdir(directory):
            os.rmdir(directory)
    strip = shutil.which("strip")
    for path in _files(root):
        content = path.read_bytes()
        if bytes(root) in content:
            path.write_bytes(without_prefix(content, bytes(root)))
        if strip and content.startswith(b"\x7fELF"):
            # A file that `strip` cannot read keeps its debug symbols.
            subprocess.run([strip, "--strip-debug", path], capture_output=True, check=False)
    add_launchers(root, [_LIBRARY, f"{_LIBRARY}/lib-dynload"])
    shutil.copy(FILES / "_host_authorities.py", root / _LIBRARY)
    with (root / _LIBRARY / "ssl.py").open("a") as module:
        module.write("\nimport _host_authorities  # added by the registry's archive\n")
    shutil.copy(REPOSITORY / "examples/deploy/systemd/registry.service", root)


def without_prefix(content: bytes, prefix: bytes) -> bytes:
    """Return a file with `/usr` in place of the path of the build.

    Any user of a host could create that temporary path, and OpenSSL would load its configuration
    from there. In a binary file, each string keeps its length.
    """
    if b"\0" not in content:
        return content.replace(prefix, b"/usr")
    return re.sub(
        re.escape(prefix) + rb"[^\0]*",
        lambda found: found[0].replace(prefix, b"/usr").ljust(len(found[0]), b"\0"),
        content,
    )


def add_launchers(root: Path, import_path: Sequence[str]) -> None:
    """Add the files that start `root/libexec/python`. `import_path` is relative to `root`."""
    (root / "bin").mkdir()
    for name in ("registry", "python", "pip"):
        Path(shutil.copy(FILES / name, root / "bin")).chmod(0o755)
    shutil.copy(FILES / "start.py", root / "libexec")
    (root / "pyvenv.cfg").write_text("include-system-site-packages = false\n")
    (isolated := root / "isolated").mkdir()
    (isolated / "python").symlink_to("../libexec/python")
    (isolated / "lib").symlink_to("../lib")  # `sysconfig` expects the library beside `python._pth`
    paths = [os.path.join(os.pardir, each) for each in import_path]
    # `site` adds site-packages and reads its .pth files, which a plugin's libraries may need.
    (isolated / "python._pth").write_text("\n".join([*paths, "import site", ""]))


def _compile(root: Path) -> None:
    # Bytecode that depends on the times of files would be out of date after `cp -r`.
    options = ("-q", "-f", "-j0", "--invalidation-mode=unchecked-hash", "-s", root)
    _run(root / "bin/python", "-B", "-m", "compileall", *options, root / _LIBRARY)


def pack(root: Path, name: str, target: Path) -> Path:
    """Pack `root` as the directory `name`, write the checksum beside it, and return the archive."""
    target.mkdir(parents=True, exist_ok=True)
    archive = target / f"{name}-linux-{platform.machine()}.tar.gz"
    with tarfile.open(archive, "w:gz", compresslevel=6) as tar:
        tar.add(root, name, filter=_owned_by_root)
    with archive.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    Path(f"{archive}.sha256").write_text(f"{digest}  {archive.name}\n")
    return archive


def _owned_by_root(member: tarfile.TarInfo) -> tarfile.TarInfo:
    """Let all users read the file and only root write it, whatever the builder's umask is."""
    member.uid = member.gid = 0
    member.uname = member.gname = "root"
    member.mode = 0o755 if member.mode & 0o100 else 0o644
    member.mtime = int(member.mtime)  # a fraction needs an extra header
    return member


def _files(root: Path) -> Iterator[Path]:
    return (path for path in list(root.rglob("*")) if path.is_file() and not path.is_symlink())


def _remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


if __name__ == "__main__":
    print(build_archive(Path(sys.argv[1]), sys.argv[2:]))
