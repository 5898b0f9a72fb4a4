"""The commands of all documents can be pasted into bash, and into the default zsh of a Mac.

This check only reads the commands. `test_pages.py` types the README into both shells.
"""

import re
import textwrap
from collections.abc import Iterator

import pytest

from tools.docs.blocks import BLOCK
from tools.docs.terminal import STEP
from tools.releases.requirements import REPOSITORY

_QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\\.|\$\([^()]*\)|[^"])*["]""", re.S)

#: Remedy -> what needs it, outside quotes.
UNQUOTED = {
    "move the comment into the text: zsh passes it as arguments": r"(?:^|\s)#",
    "quote the word: zsh fails if it matches no file": r"(?<!\$)\?|\[[^\s\[]|[=:]\S*\*",
    "quote the word: zsh takes =NAME for the path of a program": r"\s=\S",
}
#: Remedy -> what needs it, outside single quotes.
EXPANDED = {
    "write ${name}: zsh reads a subscript or a modifier": r"\$\w+(?:\[|:[aAcehlPqQrstu])",
    "put ! in single quotes: it recalls an earlier command": r"(?<![$\\])![\w!\"]",
    "choose another name: zsh has this variable": r"(?:^|; |export )(?:path|status)=",
    "save $! instead: zsh's jobs prints more than ids": r"\$\(jobs\b",
    "use a form that macOS has too": (
        r"\b(?:sed -i |stat -c|date -d|grep -\w*P|base64 -w|head -n ?-|xargs -d|cp -\w*[tT] )"
        r"|(?:^|[|;&(] *)(?:timeout|nproc|tac|sha256sum)\b"
    ),
}


def commands(text: str) -> Iterator[str]:
    """Yield the commands in blocks, without here-documents, and some commands in sentences."""
    for block in BLOCK.finditer(text):
        content = textwrap.dedent(block["text"])
        if content.startswith("#!"):  # a script, which is saved and not pasted
            continue
        if block["language"] in {"sh", "bash", "shell"}:
            yield content
        elif block["language"] == "console":
            for step in STEP.finditer(content):
                yield step["command"].partition("\n")[0] if step["end"] else step["command"]
    yield from re.findall(r"`((?:curl|dig|pip|uv|helm|kubectl) [^`]+)`", BLOCK.sub("", text))


def problems(text: str) -> Iterator[str]:
    with_spaces: set[str] = set()
    for command in commands(text):
        unquoted = _QUOTED.sub("''", command)
        expanded = _QUOTED.sub(lambda found: found[0] if found[0][0] == '"' else "''", command)
        for rules, searched in ((UNQUOTED, unquoted), (EXPANDED, expanded)):
            for remedy, pattern in rules.items():
                if re.search(pattern, searched):
                    yield f"{command}: {remedy}"
        with_spaces.update(re.findall(r"""(?:^|\s)(\w+)=['"][^'"(]* """, command))
        if with_spaces.intersection(re.findall(r"\$\{?(\w+)", unquoted)):
            yield f"{command}: use an array: zsh does not split a variable into words"


def test_all_commands_can_be_pasted() -> None:
    pages = [REPOSITORY / "README.md"]
    for top in (".github", "config.d", "examples", "plugins", "registry", "tests"):
        pages += (REPOSITORY / top).rglob("*.md*")
    found = [
        f"{page.relative_to(REPOSITORY)}: {problem}"
        for page in pages
        if not {"node_modules", "build"}.intersection(page.relative_to(REPOSITORY).parts)
        for problem in problems(page.read_text())
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("bad", "good"),
    [
        ("make run  # the demo", "echo 'a # b'"),
        ("curl host/a?raw", "curl 'host/a?raw'; echo $?"),
        ("pip install .[demo]", "[ -d a ] && pip install '.[demo]'"),
        ("run -env=DB_*", "cat data/*.pid"),
        ("[ a == b ]", "[ a = b ]"),
        ('echo "$image:latest"', 'echo "${image}:latest"'),
        ('echo "Hello!"', "echo 'Hello!'; kill $!"),
        ("path=a", "folder=a"),
        ("kill $(jobs -p)", "kill $agent"),
        ("sed -i s/a/b/ file", "sed -i.old s/a/b/ file"),
        ("flags='-a -b'\n$ run $flags", 'flags=(-a -b)\n$ run "${flags[@]}"'),
    ],
)
def test_what_cannot_be_pasted_is_found(bad: str, good: str) -> None:
    assert list(problems(f"```console\n$ {bad}\n```"))
    assert not list(problems(f"```console\n$ {good}\n```"))
