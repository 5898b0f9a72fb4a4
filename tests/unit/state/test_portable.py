"""Nothing that `apply` can reach depends on the version of Python or of a library.

The code is found from the schema, so a new command, listener or query is checked too.
"""

import ast
import re
from collections.abc import Iterator

import pytest

from registry.state.machine import SCHEMA
from support.reach import Name, reached_from, resolve

#: Methods of `str` that read Python's Unicode tables.
CASE = {"lower", "upper", "casefold", "title", "capitalize", "swapcase"}
CLASSES = {each for each in dir(str) if each.startswith("is")} - {"isascii"} | {"splitlines"}
#: Methods that read these tables unless they get the characters as an argument.
WHITE_SPACE = {"strip", "lstrip", "rstrip", "split", "rsplit"}
#: Functions whose result varies, or whose input may be digits of any script and of any length.
BUILTINS = {"repr", "hash", "id", "int", "float", "eval", "open"}
#: The codecs that are fixed by a standard. Others, such as "idna", have tables.
CODECS = {"utf-8", "utf-16", "ascii", "latin-1"}

#: Classes that Python defines, case-blind matching, and a possessive group without `(?>`.
_OF_PYTHON = re.compile(r"\\[wWdDsS]")
_NEVER = re.compile(r"\\[bB]|\(\?[a-zA-Z]*i|^(?!.*\(\?>).*(?<!\\)\)[*+?]\+", re.DOTALL)

#: Libraries, or parts of them, whose results are fixed by their documentation.
STABLE = re.compile(
    r"(typing|typing_extensions|collections|dataclasses|enum|functools|itertools|contextlib"
    r"|operator|bisect|heapq|struct|hashlib|msgspec|logging)\b(?!\.json).*"
    r"|math\.(ceil|floor|inf|isfinite)|zlib\.(crc32|decompress)|os\.path\.commonprefix"
    r"|re\.(compile|fullmatch|sub|Match|Pattern|VERBOSE|DOTALL|MULTILINE)"
)

#: These only limit or guard the caches of lists. A command's reader has no cache.
_OF_CACHES = (
    "runtime.memory:_read open",
    "runtime.memory:_read os.fsdecode",
    "runtime.memory:_read strip",
    "runtime.memory:cgroup_limits int",
    "runtime.memory:cgroup_limits isdigit",
    "runtime.memory:cgroup_limits pathlib.PurePosixPath",
    "runtime.memory:cgroup_limits splitlines",
    "runtime.memory:limit_bytes os.sysconf",
    "state.lists.kept:KeptLists.__init__ threading.Lock",
    "state.lists.kept:KeptLists._store id",
    "state.lists.memory:PageMemory.__init__ threading.Lock",
    "state.lists.memory:PageMemory.note_list hash",
    "state.lists.sources:Source.size repr",
    "state.lists.written:WrittenKeys.__init__ threading.Lock",
)

#: Uses that cannot change a result, each with its reason.
HARMLESS = {
    **dict.fromkeys(_OF_CACHES, "only for the caches of lists"),
    "spelling:closest_name casefold": "only suggests a name in the error of a query",
    "state.lists.pages:page_decoder types.GenericAlias": "only names the type `list[row]`",
    "state.lists.pages:pages_by_content hash": "decides where pages end, not their rows or order",
    "values.catalog:ip_of socket.AF_INET": "only for the topic `names`, which has no row",
    "values.catalog:ip_of socket.AF_INET6": "the same",
    "values.catalog:ip_of socket.inet_pton": "the same",
    "values.coordinates:Coordinate.raw_distance math.dist": "for `near`, which no command uses",
    "values.text.api_names:api_name capitalize": "of the names of our own fields",
    "values.text.hcl:HclReader._note_key casefold": "only for `lines`, which rules do not use",
    "values.text.hcl:HclReader._list casefold": "the same",
    "values.text.hcl:HclReader._unescaped int": "of a few ASCII digits",
    "values.text.hcl:_number float": "of ASCII digits",
    "values.text.hcl:_number int": "of ASCII digits, in bases without a limit",
    "values.text.hcl:parse_integer float": "of ASCII digits",
    "values.text.hcl:parse_integer int": "of at most 40 ASCII digits",
    "values.text.quote:quote the order of a set": "only fills a dict for `translate`",
}


def faults_in(module: str, code: ast.AST, *, only_case: bool = False) -> Iterator[str]:
    """Yield each use of something that may differ between servers."""
    nodes = list(ast.walk(code))
    calls = {id(each.func): each for each in nodes if isinstance(each, ast.Call)}
    owners = {id(each.value) for each in nodes if isinstance(each, ast.Attribute)}
    for node in nodes:
        call = calls.get(id(node))
        is_method = isinstance(node, ast.Attribute) and (call or ast.unparse(node.value) == "str")
        method = getattr(node, "attr", "") if is_method else ""
        if method in CASE or (not only_case and _reads_tables(method, call)):
            yield method
        if only_case:
            continue
        if isinstance(node, ast.FormattedValue) and node.conversion == ord("r"):
            yield "repr"
        elif isinstance(node, ast.Name) and call and node.id in BUILTINS:
            yield node.id
        elif isinstance(node, (ast.For, ast.comprehension)) and _is_set(node.iter):
            yield "the order of a set"
        if id(node) not in owners and (found := resolve(module, node)):
            name = ".".join(filter(None, found))
            if not name.startswith("registry") and not STABLE.fullmatch(name):
                yield name
            if call and (name.startswith("re.") or found.name == "TextPattern"):
                pattern = "".join(_texts_in(call.args[0]))
                if _NEVER.search(pattern) or (found.module == "re" and _OF_PYTHON.search(pattern)):
                    yield "pattern"


def _texts_in(code: ast.AST) -> Iterator[str]:
    constants = (each.value for each in ast.walk(code) if isinstance(each, ast.Constant))
    return (each for each in constants if isinstance(each, str))


def _reads_tables(method: str, call: ast.Call | None) -> bool:
    first = ast.unparse(call.args[0]) if call and call.args else "None"
    if method in ("encode", "decode"):
        return first.startswith("'") and first.strip("'") not in CODECS
    return method in CLASSES or (method in WHITE_SPACE and first == "None")


def _is_set(code: ast.expr) -> bool:
    if isinstance(code, ast.BinOp):
        return _is_set(code.left) or _is_set(code.right)
    is_call = isinstance(code, ast.Call) and ast.unparse(code.func) in ("set", "frozenset")
    return is_call or isinstance(code, (ast.Set, ast.SetComp))


def faults_from(roots: list[Name], methods: set[str], *, only_case: bool) -> set[str]:
    return {
        f"{name.module.removeprefix('registry.')}:{name.name} {fault}"
        for name, code in reached_from(roots, methods).items()
        if name.module != "registry.characters" and not name.name.endswith(".__repr__")
        for fault in faults_in(name.module, code, only_case=only_case)
    }


def test_the_state_uses_nothing_that_differs_between_pythons() -> None:
    """Use `registry.characters`, or decide before the proposal and put the result into the command.

    Queries must fold as `apply` does, to find its rows.
    """
    commands = [Name(each.__module__, each.__name__) for each in SCHEMA.commands]
    listeners = [Name(each.__module__, each.__name__) for each in SCHEMA.listeners]
    writers = [*commands, *listeners, Name("registry.state.subjects", "note_subjects")]
    queries = [Name(each.__module__, each.__name__) for each in SCHEMA.queries]
    reading = {"run", "run_as", "rows", "rows_as", "topics", "authorize", "visible"}
    reading |= {"source", "index", "fits", "pages_as"}  # of a `PagedList`
    found = faults_from(writers, {"apply"}, only_case=False)
    found |= faults_from(queries, reading, only_case=True)
    assert found <= HARMLESS.keys(), "\n".join(sorted(found - HARMLESS.keys()))
    assert found >= HARMLESS.keys(), f"remove from HARMLESS: {HARMLESS.keys() - found}"


@pytest.mark.parametrize(
    ("code", "is_fault"),
    [
        ("name.casefold()", True),
        ("map(str.lower, names)", True),
        ("name.isdigit()", True),
        ("name.strip()", True),
        ("name.rsplit(maxsplit=1)", True),
        ("name.encode('idna')", True),
        ("f'{name!r}'", True),
        ("int(name)", True),
        ("[each for each in set(names) - other]", True),
        (r"re.compile(r'\w+')", True),
        ("re.compile('(?i)a')", True),
        ("re.compile('a', re.IGNORECASE)", True),
        ("re.compile('(?:ab)*+')", True),
        ("inet_pton(2, name)", True),
        ("fold(name).strip(SPACES).encode('utf-8')", False),
        ("re.compile('[0-9]+')", False),
        ("sorted(set(names))", False),
    ],
)
def test_the_check_finds_each_kind_of_fault(code: str, is_fault: bool) -> None:
    assert any(faults_in("registry.values.catalog", ast.parse(code))) == is_fault
