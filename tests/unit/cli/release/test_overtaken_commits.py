"""`release apply` of a commit whose own job has never released it."""

import shutil
import subprocess

import pytest

from support.access.guarded import ROOT, guarded_agent

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")


async def test_an_ancestor_of_the_released_commit_is_overtaken(tmp_path, capsys):
    (tmp_path / "web").mkdir()

    def git(words):
        person = "-c", "user.name=a", "-c", "user.email=a@example.com"
        subprocess.run(["git", "-C", tmp_path, *person, *words.split()], check=True)

    def commit(price):
        (tmp_path / "web/default.yaml").write_text(f"price: {price}")
        git("add .")
        git("commit --no-gpg-sign -m price")

    async def job():
        return await agent.run_command(ROOT, "release apply", str(tmp_path), "-m=job")

    git("init")
    commit(1)
    commit(2)
    async with guarded_agent() as agent:
        assert await job() == 0
        git("checkout HEAD~1")
        assert await job() == 4
        assert "release 1 has a later commit" in capsys.readouterr().err
        commit(3)  # on another branch, as after a rebase
        assert await job() == 0
        shutil.rmtree(tmp_path / ".git")  # a clone that lacks the released commit
        git("init")
        commit(4)
        assert await job() == 0
