"""Rules that keep the code easy to find (`registry/docs/contributing.md`, "Rules")."""

from __future__ import annotations

import ast
from collections import defaultdict
from pathlib import Path

import registry

PACKAGE = Path(registry.__file__).parent

#: All modules. npm installs foreign ones below `ui`.
MODULES = sorted(path for path in PACKAGE.rglob("*.py") if PACKAGE / "ui" not in path.parents)

FILES_MAX = 25


def test_a_public_class_name_has_one_meaning() -> None:
    places = defaultdict(list)
    for path in MODULES:
        for node in ast.parse(path.read_bytes()).body:
            if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
                places[node.name].append(str(path.relative_to(PACKAGE)))
    assert places["RegistryError"] == ["errors.py"]
    repeated = {name: files for name, files in places.items() if len(files) > 1}
    assert not repeated, f"rename or join these classes: {repeated}"


def test_a_folder_of_modules_has_few_files() -> None:
    counts = {
        str(folder.relative_to(PACKAGE)): sum(path.is_file() for path in folder.glob("[!.]*"))
        for folder in {module.parent for module in MODULES}
    }
    crowded = {folder: count for folder, count in counts.items() if count > FILES_MAX}
    assert not crowded, f"these folders need a sub-folder: {crowded}"
