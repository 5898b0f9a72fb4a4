"""Neither `resume` nor a repeated job brings an unwanted change back."""

import shutil
import subprocess

import pytest

from support.inputs.release_api import (
    APPLY,
    apply,
    read,
    resume,
    rollback,
    states,
)

NGINX = "listen {};\nproxy_pass {};\ntimeout {};\n"


#: The path, and its good, rolled-back, merely edited and corrected text.
CHANGES = {
    "a line": ("web/nginx.conf", *(NGINX.format(*it) for it in ("1a1", "1x2", "2x2", "1b2"))),
    "a lost line": ("web/hosts.txt", "a\nb\n", "a\n", "a\nc\n", "a\nb\nc\n"),
    "an item": ("web/prod.yaml", "h: [a]", "h: [a, x]", "h: [c, a, x]", "h: [a, b]"),
    "the order": ("web/prod.yaml", "h: [a, b]", "h: [b, a]", "h: [b, c, a]", "h: [a, b, c]"),
    "a field": (
        "web/prod.yaml",
        *(f"h: [{{u: {u}, n: {n}}}]" for u, n in ("a1", "x1", "x2", "b1")),
    ),
    "a text": ("web/prod.yaml", 't: "a\\nb"', 't: "x\\nb"', 't: "x\\nc"', 't: "y\\nb"'),
    "properties": ("web/prod.properties", "h[0]=a", "h[0]=x", "h[0]=c\nh[1]=x", "h[0]=b"),
}


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES.keys())
async def test_an_edit_beside_a_rolled_back_change_is_no_correction(agent, change):
    path, *texts = change
    good, bad, edited, corrected = ({"web/default.yaml": "a: 1", path: each} for each in texts)
    await apply(agent, good)
    await apply(agent, bad)
    await agent.ok(APPLY, body=rollback())
    await apply(agent, edited)
    assert await agent.status(APPLY, body=resume()) == 409
    await apply(agent, corrected)
    assert states(await agent.ok(APPLY, body=resume())) == {"web": "applied"}


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
async def test_a_repeated_ci_job_releases_no_overtaken_commit(vault, release, tmp_path):
    root = tmp_path / "config"
    (root / "web").mkdir(parents=True)

    def git(words):
        person = "-c", "user.name=a", "-c", "user.email=a@example.com"
        subprocess.run(["git", "-C", root, *person, *words.split()], check=True)

    async def job(*flags):
        return await release("apply", str(root), "-m=job", *flags)

    git("init")
    for price in 100, 1, 120:
        (root / "web/default.yaml").write_text(f"price: {price}")
        git("add .")
        git("commit --no-gpg-sign -m price")
        assert [(await job()).status for _ in range(2)] == [0, 0]
    git("checkout HEAD~1")
    done = await job()
    assert (done.status, "rollback web -to=2" in done.text, "-force" in done.text) == (
        4,
        True,
        True,
    )
    assert await read(vault, "web") == {"price": 120}
    assert (await job("-force")).status == 0
    git("checkout -")
    git("revert --no-gpg-sign --no-edit HEAD")
    assert (await job()).status == 0
