"""No code decides by a sentence that is meant for people, unless another program has written it."""

import ast
import re
from collections.abc import Iterator

import pytest

from support.plugins.packages import REPOSITORY

#: The modules that may match a text, by the text's author.
READERS = {
    "Consul, whose texts our API repeats": """
        agent/checks/ttl.py cli/acl/oidc.py cli/commands/config_entries.py cli/commands/watch.py
        cli/on_call/why.py client/__init__.py consul_move/bridge/methods/acl.py
        features/from_consul/hand_back/validation.py
    """,
    "a database": """
        storage/rocks.py etcd/member.py etcd/space.py postgres/problems.py vault/vault.py
    """,
    "a library": """
        agent/outbound/http_client.py client/connector.py config/edits.py plugins/settings.py
        appconfig/files/manifest.py server/endpoint.py state/regexp.py
        values/text/json_syntax.py runtime/exceptions.py cli/template/template_file.py
    """,
    "version 0.11": "api_objects/level_3.py",
    "we, but the match is of markup or of a whole value": """
        cli/rotate/agents.py features/console/files.py raft/shell/reports.py
    """,
    "we, and there is no field yet": """
        app/validation.py config/file_rules.py docker/lifecycle.py rpc/pool.py testing/process.py
    """,
}

_MATCHING = {"startswith", "endswith", "removeprefix", "removesuffix", "replace", "partition"}
_ERROR_TEXT = re.compile(r"str\(\w*(error|cause|failure)\)|\w*error\.(text|reason)")
_WORDS = re.compile(r"[A-Za-z]{2} (a )?[a-z]{2}")


def _operands(node: ast.AST) -> list[ast.expr]:
    """Return the text and the pattern, if `node` looks for one text in another."""
    match node:
        case ast.Compare(left, [ast.In() | ast.NotIn()], [right]):
            return [left, right]
        case ast.Call(ast.Attribute(text, method), [pattern, *_]) if method in _MATCHING:
            return [text, pattern]
    return []


def matched_texts(source: str) -> Iterator[int]:
    """Yield the lines that search the text of an error, or search any text for several words."""
    tree = ast.parse(source)
    constants = {
        target.id: node.value
        for node in tree.body
        if isinstance(node, ast.Assign | ast.AnnAssign)
        for target in (node.targets if isinstance(node, ast.Assign) else [node.target])
        if isinstance(target, ast.Name)
    }
    for node in ast.walk(tree):
        for each in _operands(node):
            value = constants.get(each.id) if isinstance(each, ast.Name) else each
            text = value.value if isinstance(value, ast.Constant) else None
            is_read = isinstance(each, ast.Call | ast.Attribute)
            if (is_read and _ERROR_TEXT.fullmatch(ast.unparse(each))) or _WORDS.search(str(text)):
                yield each.lineno
                break


@pytest.mark.slow
def test_only_the_known_modules_match_texts() -> None:
    paths = {*REPOSITORY.glob("registry/**/*.py"), *REPOSITORY.glob("plugins/*/registry_*/**/*.py")}
    known = {name for names in READERS.values() for name in names.split()}
    found = [
        f"{name}:{line}"
        for path in paths
        if (name := re.sub(r".*/registry[/_]", "", path.as_posix())) not in known
        and "node_modules" not in path.parts
        for line in matched_texts(path.read_text("utf-8"))
    ]
    assert not found, "give the fact a field or a class of its own, and decide by that"


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("FROZEN.reason in str(error)", True),
        ("error.text.endswith(HINT)", True),
        ("_FOUND = 'found a cluster'\nreason.startswith(_FOUND)", True),
        ("str(error) != logged", False),
        ("key.startswith('_restart:')", False),
    ],
)
def test_a_matched_text_is_found(source: str, is_found: bool) -> None:
    assert any(matched_texts(source)) == is_found
