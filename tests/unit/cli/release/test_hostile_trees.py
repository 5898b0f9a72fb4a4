"""A release reads nothing outside its directory, whether that is on a disk or in a commit.

Each tree is the folder `config` of a clone. Files with `MARK` lie beside it, and above the clone.
"""

import asyncio
import importlib
import os
import random
from collections.abc import Callable, Iterator, Mapping
from contextlib import chdir
from pathlib import Path

import pytest

from registry.cli.command import CommandError
from registry.cli.release.directory import LocalDirectory
from registry.plugin_api import read_directory
from registry.testing.command_line import RunCommand
from support.platforms.git_host import PASSWORD, GitHost, git_host
from support.plugins.packages import PLUGINS

MARK = "marked-7f3a"
DEEP = "/".join(["d" * 250] * 16)
PLAIN_NAMES = ("a", "b", "x.txt", "prod.yaml")
ODD_NAMES = ("..data", ".h", "-n", "a b", "a\nb", "\x1b[2J", "caf\udce9", "\\", "*", "n" * 255)

#: Files by their paths. A `Path` is a link.
Tree = Mapping[str, str | Path]
#: The files, and the errors of the unreadable paths.
Found = tuple[Mapping[str, bytes], Mapping[str, str]]
Fetch = Callable[[], Found]


@pytest.fixture
def host(tmp_path: Path) -> Iterator[GitHost]:
    with git_host(tmp_path / "git") as running:
        for folder in (running.clone, running.clone.parent):
            build(folder, {f"private/{it}.yaml": f"key: {MARK}" for it in ("default", MARK)})
        yield running


@pytest.fixture
def fetch(host: GitHost, monkeypatch: pytest.MonkeyPatch) -> Fetch:
    """Commits the clone, and reads the commit as the git plugin does."""
    monkeypatch.syspath_prepend(PLUGINS / "registry-git")
    git = importlib.import_module("registry_git.git")
    repository = git.Repository(url=host.url, password=PASSWORD, path="config")

    def fetched() -> Found:
        host.git("add", "--all")
        host.push({})
        _, wanted = asyncio.run(git.fetch(repository, host.clone.parent))
        return wanted.files, wanted.unreadable

    return fetched


def build(root: Path, tree: Tree) -> Path:
    root.mkdir(exist_ok=True)
    with chdir(root):
        for name, content in tree.items():
            Path(name).parent.mkdir(parents=True, exist_ok=True)
            if isinstance(content, Path):
                Path(name).symlink_to(content)
            else:
                Path(name).write_text(content)
    return root


def long_way_to(target: Path, root: Path, folder: str) -> Tree:
    """Two links. The absolute path of the second is too long, but its folder can be listed."""
    parent = f"{folder}/{DEEP}"[: 4000 - len(str(root))].rstrip("/")
    second = f"{parent}/{'l' * 100}"
    return {"blog/long.txt": Path("..", second), second: target}


def hostile_tree(rng: random.Random, root: Path) -> Tree:
    names = PLAIN_NAMES + tuple(rng.sample(ODD_NAMES, rng.randrange(4)))
    folders = ["", "blog/", *(f"{rng.choice(names)[:200]}.d/" for _ in range(2))]
    paths = sorted({rng.choice(folders) + rng.choice(names) for _ in range(rng.randint(2, 25))})
    private = root.parent.parent / "private"
    outside = ["../private", "../../private", str(private), f"/proc/self/root{private}"]
    outside += [f"{each}/default.yaml" for each in outside]
    tree: dict[str, str | Path] = {"blog/default.yaml": "a: 1"}
    if rng.random() < 0.5:
        tree |= long_way_to(private / "default.yaml", root, rng.choice([".deep", "node_modules"]))
    for number, path in enumerate(paths):
        ways = rng.choice([outside, [*paths, *tree], [*tree], [*folders, "..", "../config"]])
        further = rng.choice(["", "", "", "..", "../private/default.yaml", "default.yaml"])
        target = Path("../" * path.count("/"), rng.choice(ways), further)
        is_link = rng.random() < 0.75 and len(bytes(target)) < 4096
        tree[path] = target if is_link else f"file: {number}"
    return tree


def said_by_commands(registry: RunCommand, root: Path) -> str:
    """Return all that the commands print about this directory and its release."""
    results = [
        registry("release", "plan", str(root), "-repository=hostile"),
        registry("release", "apply", str(root), "-repository=hostile", "-m=x"),
        registry("appconfig", "render", "blog", "-profile=prod"),
        registry("release", "init", str(root)),
        registry("release", "remove", "hostile"),
    ]
    return "".join(each.out + each.err for each in results)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_the_mark_appears_in_no_plan_release_or_message(
    host: GitHost, fetch: Fetch, registry: RunCommand, seed: int
) -> None:
    root = host.clone / "config"
    build(root, hostile_tree(random.Random(seed), root))
    files, unreadable = read_directory(root)
    committed, refused = fetch()
    assert MARK not in str((files, unreadable, committed, refused))
    assert (committed, refused.keys()) == (files, unreadable.keys())
    assert "blog/default.yaml" in files
    for path, content in files.items():
        assert (root / path).read_bytes() == content  # the kernel follows the links alike
    said = said_by_commands(registry, root)
    with chdir(root):
        for path in unreadable:  # one such file may have refused the whole release
            Path(path).unlink(missing_ok=True)
    (root / "registry.yaml").unlink(missing_ok=True)
    said += said_by_commands(registry, root)
    assert MARK not in said
    assert "\x1b[2J" not in said


def test_a_link_with_a_very_long_path_leads_nowhere(
    host: GitHost, fetch: Fetch, registry: RunCommand
) -> None:
    root = host.clone / "config"
    build(root, {"blog/default.yaml": "a: 1"})
    build(root, long_way_to(host.clone / "private/default.yaml", root, "node_modules"))
    assert MARK in (root / "blog/long.txt").read_text()
    assert MARK not in str(fetch())
    done = registry("release", "plan", str(root))
    assert (done.status, MARK in done.out, "blog/long.txt" in done.err) == (1, False, True)


def test_links_inside_the_directory_work(host: GitHost, fetch: Fetch) -> None:
    tree: Tree = {
        "web/default.yaml": "a: 1",
        "web/prod.yaml": Path("default.yaml"),
        "web/eu.yaml": Path("../../config/jobs/prod.yaml"),
        "web/top": Path(".."),
        "jobs": Path("web"),
    }
    root = build(host.clone / "config", tree)
    paths = [f"{app}/{it}.yaml" for app in ("web", "jobs") for it in ("default", "prod", "eu")]
    assert read_directory(root) == fetch() == (dict.fromkeys(paths, b"a: 1"), {})
    build(root, {"absolute.yaml": root / "web/prod.yaml"})
    assert LocalDirectory(root).read("absolute.yaml") == b"a: 1"


def test_the_links_of_a_config_map_work(tmp_path: Path) -> None:
    version = "..2026_01_05_10_00_00.123456789"
    paths = ("web/default.yaml", "registry.yaml", ".env")
    root = build(tmp_path / "volume", {f"{version}/{path}": path for path in paths})
    build(root, {name: Path("..data", name) for name in os.listdir(root / version)})
    build(root, {"..data": Path(version)})
    assert read_directory(root) == ({path: path.encode() for path in paths}, {})
    assert LocalDirectory(root / "web").paths == ["default.yaml"]


def test_no_link_reveals_a_file_that_git_ignores(host: GitHost) -> None:
    root = build(host.clone / "config", {".gitignore": "/web/local.env", "web/local.env": MARK})
    build(root, {"web/default.yaml": "", "jobs": Path("web"), "a.env": Path("jobs/local.env")})
    files, unreadable = read_directory(root)
    assert files.keys() == {".gitignore", "web/default.yaml", "jobs/default.yaml"}
    assert unreadable.keys() == {"a.env"}


@pytest.mark.parametrize(
    ("target", "named"), [("../private", "config"), ("..", "config/private"), (".h", "config")]
)
def test_a_commit_cannot_move_the_directory_out_of_the_clone(
    host: GitHost, target: str, named: str
) -> None:
    build(host.clone, {"config": Path(target), ".h/default.yaml": MARK})
    assert "default.yaml" in LocalDirectory(host.clone / named).paths  # the user's own link
    host.push({"config": Path(target), "inner": Path("private")})
    with pytest.raises(CommandError, match="is a link in git that leads outside"):
        LocalDirectory(host.clone / named)
    assert "default.yaml" in LocalDirectory(host.clone / "inner").paths


@pytest.mark.parametrize(("current", "named"), [("{link}", "."), ("{top}", "own")])
def test_a_committed_link_is_also_found_behind_cd_or_the_users_own_link(
    host: GitHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, current: str, named: str
) -> None:
    def read_after_push(target: str) -> list[str]:
        host.push({"config": Path(target)})
        monkeypatch.chdir(os.environ["PWD"])
        return LocalDirectory(Path(named)).paths

    build(tmp_path, {"own": host.clone / "config"})
    monkeypatch.setenv("PWD", current.format(link=host.clone / "config", top=tmp_path))
    assert "default.yaml" in read_after_push("private")
    with pytest.raises(CommandError, match="is a link in git that leads outside"):
        read_after_push("../private")
