"""However a file is saved, the last reading of the directory has the lasting state."""

import shutil
import threading
from itertools import chain, repeat
from unittest.mock import Mock

import pytest
import watchfiles

from registry.errors import FilesError
from registry.runtime.watched_directory import WatchedDirectory
from registry.testing.process import wait_until
from support.inputs.working_copies import commit, git, write_files


@pytest.fixture
def follow():
    """Watch a directory, and return a function that waits until it was read with these files."""
    stop = threading.Event()
    threads = []

    def start(root):
        directory = WatchedDirectory(root)
        readings = [None]

        def read():
            try:
                files = directory.scan()
                readings.append({path: files.read(path).decode() for path in files.paths})
            except FilesError:
                readings.append({})

        threads.append(threading.Thread(target=directory.watch, args=(read, stop)))
        threads[-1].start()
        return lambda files: wait_until(lambda: readings[-1] == files, lambda: str(readings))

    yield start
    stop.set()
    for thread in threads:
        thread.join()


def version(number):
    return {"web/default.yaml": f"a: {number}", f"app{number}/default.yaml": ""}


def in_place(root, number):
    shutil.rmtree(root / f"config/app{number - 1}")
    write_files(root / "config", version(number))


def by_rename(root, number):
    write_files(root / "config", {"web/.new": f"a: {number}"})
    (root / "config/web/.new").replace(root / "config/web/default.yaml")
    (root / f"config/app{number - 1}").rename(root / f"config/app{number}")


def by_checkout(root, number):
    git(root, f"checkout v{number}")


def by_link(root, number):
    (root / "next").symlink_to(write_files(root / f"v{number}", version(number)))
    (root / "next").replace(root / "config")


@pytest.mark.parametrize("save", [in_place, by_rename, by_checkout, by_link])
def test_each_way_of_saving_is_noticed(tmp_path, follow, save):
    config = tmp_path / "config"
    for number in (2, 1, 0) if save is by_checkout else ():
        shutil.rmtree(config, ignore_errors=True)
        write_files(config, version(number))
        commit(tmp_path, {})
        git(tmp_path, f"tag v{number}")
    (by_link(tmp_path, 0) if save is by_link else write_files(config, version(0)))
    wait_for = follow(config)
    wait_for(version(0))
    for number in 1, 2:
        save(tmp_path, number)
        wait_for(version(number))
    write_files(config, {"app2/default.yaml": "b: 1"})  # the new folder is watched too
    wait_for(version(2) | {"app2/default.yaml": "b: 1"})


def test_a_directory_may_vanish_and_return(tmp_path, follow):
    wait_for = follow(root := write_files(tmp_path / "project/config", version(0)))
    wait_for(version(0))
    shutil.rmtree(root.parent)
    wait_for({})
    write_files(root, version(1))
    wait_for(version(1))


def test_a_change_of_what_git_ignores_counts(tmp_path, follow):
    git(tmp_path, "init")
    wait_for = follow(write_files(tmp_path / "deploy/config", version(0)))
    wait_for(version(0))
    write_files(tmp_path, {".gitignore": "app0/"})
    wait_for({"web/default.yaml": "a: 0"})


def test_an_idle_directory_is_read_once_and_its_watch_does_not_return(tmp_path, monkeypatch):
    watch, returned, readings = watchfiles.watch, [], []

    def recorded(*paths, **options):
        for changes in watch(*paths, **options):
            returned.append(changes)
            yield changes

    monkeypatch.setattr(watchfiles, "watch", recorded)
    directory = WatchedDirectory(write_files(tmp_path / "project/config", version(0)))
    directory.scan()
    stop = Mock(is_set=Mock(side_effect=chain([False] * 6, repeat(True))))
    directory.watch(lambda: readings.append(directory.scan()), stop)
    assert (len(readings), returned) == (1, [])


def test_an_error_of_the_first_reading_reaches_the_caller(tmp_path):
    with pytest.raises(RuntimeError, match="of the reader"):
        WatchedDirectory(tmp_path).watch(
            Mock(side_effect=RuntimeError("of the reader")), threading.Event()
        )
