# SPDX-License-Identifier: GPL-3.0-or-later
"""Every package has a layer, imports follow the layers, and some calls are allowed in one place only."""

from __future__ import annotations

import ast
import re
import tomllib
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from tests.tidy import tree

# A pure package gets only bytes and `now_s`. Only the simulator may use `random` (one seeded Random).
IMPURE = {
    "asyncio",
    "socket",
    "os",
    "threading",
    "time",
    "random",
    "logging",
    "subprocess",
    "pathlib",
    "select",
    "selectors",
    "signal",
    "multiprocessing",
    "concurrent",
    "ctypes",
    "fcntl",
    "tempfile",
}
PURE_PACKAGES = {"wire": IMPURE, "core": IMPURE, "sim": IMPURE - {"random"}}

# Packages of the core that only `core.node` may connect.
CORE_SIBLINGS = {"records", "membership", "failover", "events", "configuration", "fencing", "arbitration"}

THIRD_PARTIES = {
    "grpc": {"api", "admin"},
    "pyroute2": {"host"},
    "click": {"cli"},
    "jeepney": {"servers"},
    "apprise": {"alerts"},
    "impacket": {"admin", "lab"},
    "prometheus_client": {"api", "cache"},
}

_MODULE = re.compile(r"^\s*(?:from\s+([\w.]+)\s+c?import\s+\(?([\w, ]+)|c?import\s+([\w., ]+))", re.MULTILINE)


def _contract() -> dict:
    """The layers of the packages, as pyproject.toml tells import-linter."""
    settings = tomllib.loads(tree.text(Path("pyproject.toml")))
    return next(one for one in settings["tool"]["importlinter"]["contracts"] if one["id"] == "packages")


LEVEL = {
    package: level
    for level, layer in enumerate(reversed(_contract()["layers"]))
    for package in re.findall(r"\w+", layer)
}
EXCEPTIONS = _contract()["ignore_imports"]


def _code() -> list[Path]:
    suffixes = {".py", ".pyi", ".pyx", ".pxd"}
    return [path for path in tree.files() if path.parts[0] == "ctdbpy" and path.suffix in suffixes]


def _package(path: Path) -> str:
    return path.with_suffix("").parts[1]


def _imports(path: Path) -> Iterator[str]:
    """Dotted names that a module imports, at its top or anywhere else."""
    if path.suffix in {".pyx", ".pxd"}:
        for source, names, plain in _MODULE.findall(tree.text(path)):
            if source:
                yield from (f"{source}.{name.split()[0]}" for name in names.split(",") if name.strip())
            else:
                yield from (name.split()[0] for name in plain.split(",") if name.strip())
        return
    for node in ast.walk(tree.syntax(path)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


@cache
def _calls(path: Path) -> list[tuple[str, ast.Call, str]]:
    """(dotted name of the called function, the call, name of the function around it)."""
    names, calls = {}, []
    todo: list[tuple[ast.AST, str]] = [(tree.syntax(path), "")]
    while todo:
        node, around = todo.pop()
        if isinstance(node, ast.ImportFrom):
            names |= {alias.asname or alias.name: f"{node.module}.{alias.name}" for alias in node.names}
        elif isinstance(node, ast.Call):
            calls.append((_dotted(node.func), node, around))
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            around = node.name
        todo += ((child, around) for child in ast.iter_child_nodes(node))
    return [(names.get(name, name), call, around) for name, call, around in calls]


def _dotted(node: ast.AST) -> str:
    return (
        f"{_dotted(node.value)}.{node.attr}" if isinstance(node, ast.Attribute) else getattr(node, "id", "")
    )


def test_every_package_is_placed_in_the_layers() -> None:
    packages = {_package(path) for path in _code()} - {"__init__"}
    assert packages <= set(LEVEL), (
        f"unplaced: {sorted(packages - set(LEVEL))}; see tool.importlinter in pyproject.toml"
    )


def test_every_folder_of_modules_is_a_package() -> None:
    # import-linter does not look into a folder without __init__.py.
    folders = {parent for path in _code() for parent in path.parents if parent.parts}
    missing = [folder for folder in sorted(folders) if folder / "__init__.py" not in tree.files()]
    assert not missing, f"no __init__.py in {[str(folder) for folder in missing]}"


def test_imports_follow_the_layers() -> None:
    """The same rules as import-linter's, but also for compiled modules."""
    found = [f"{path}: {name}" for path in _code() for name in _imports(path) if not _may_import(path, name)]
    assert not found


def _may_import(path: Path, imported: str) -> bool:
    own = _package(path)
    top, _, rest = imported.partition(".")
    other = rest.split(".")[0]
    if top != "ctdbpy":
        return own in THIRD_PARTIES.get(top, {own})
    if f"{'.'.join(path.with_suffix('').parts)} -> {imported.rpartition('.')[0]}" in EXCEPTIONS:
        return True
    return own in ("__init__", other) or other not in LEVEL or LEVEL[own] > LEVEL[other]


def _is_pure(path: Path) -> bool:
    # A package's entry is a program of its own, so it may import more.
    return _package(path) in PURE_PACKAGES and path.name != "__main__.py"


def test_pure_packages_do_no_input_or_output() -> None:
    found = [
        f"{path}: {name}"
        for path in filter(_is_pure, _code())
        for name in _imports(path)
        if name.split(".")[0] in PURE_PACKAGES[_package(path)]
    ]
    assert not found


def test_core_packages_do_not_import_each_other() -> None:
    found = [
        f"{path}: {imported}"
        for path in _code()
        if path.parts[1] == "core" and path.parts[2] in CORE_SIBLINGS
        for imported in _imports(path)
        for other in CORE_SIBLINGS - {path.parts[2]}
        if f"{imported}.".startswith(f"ctdbpy.core.{other}.")
    ]
    assert not found


def test_code_waits_for_events_or_polls_with_the_one_helper() -> None:
    def sleeps(path: Path) -> Iterator[str]:
        for name, call, _ in _calls(path):
            yielding = bool(call.args) and isinstance(call.args[0], ast.Constant) and call.args[0].value == 0
            if name == "time.sleep" or (
                name == "asyncio.sleep" and path.parts[0] == "tests" and not yielding
            ):
                yield f"{path}:{call.lineno}: {name}"

    may_sleep = (
        *("ctdbpy/waiting.py", "ctdbpy/lab/", "tests/cluster/", "tests/interop/"),
        # These sample, or keep a pace. They wait for nothing.
        *(
            "ctdbpy/servers/smb/clients/actions.py",
            "ctdbpy/api/traffic_metrics.py",
            "ctdbpy/api/web/graphs.py",
            "ctdbpy/admin/qualify/steps/",
        ),
        *(
            "ctdbpy/cli/ctdbctl/top/",
            "ctdbpy/cli/ctdbctl/framework/watch.py",
        ),
        # It needs a connection that has been idle by the kernel's own clock.
        "tests/unit/host/ip/test_forwarding.py",
    )
    found = [
        line
        for path in tree.modules("ctdbpy", "tests")
        if not str(path).startswith(may_sleep) and "sleep" in tree.text(path)
        for line in sleeps(path)
    ]
    assert not found


def test_select_neither_sleeps_nor_gets_a_high_descriptor() -> None:
    # These have few descriptors. They need timeouts below a millisecond, or run without the package.
    small = (
        "ctdbpy/admin/qualify/",
        "ctdbpy/lab/clients/initiator",
        "ctdbpy/lab/namespaces/guest_agent",
        "ctdbpy/lab/unit",
    )
    for path in tree.modules("ctdbpy", "tests", "benchmarks"):
        text = tree.text(path)
        assert not re.search(r"(select|readable)\(\[\](, \[\], \[\]|, \w)", text), path
        assert "select.select(" not in text or path.parts[0] != "ctdbpy" or str(path).startswith(small), path


def test_only_spawn_creates_tasks() -> None:
    made = [
        (f"{path}:{call.lineno}", around)
        for path in tree.modules("ctdbpy")
        if re.search("create_task|ensure_future", tree.text(path))
        for name, call, around in _calls(path)
        if name.rpartition(".")[2] in {"create_task", "ensure_future"}
    ]
    strays = [where for where, around in made if around != "spawn"]
    assert not strays, f"use spawn(name, coro): {strays}"
    # One for the daemon's loop, one for programs that use the asyncio client.
    packages = [where.split("/")[1] for where, _ in made]
    assert sorted(packages) == ["client", "daemon"], f"another spawn: {made}"


def test_only_programs_print() -> None:
    entry_points = "".join(tree.text(path) for path in tree.modules("ctdbpy") if path.parts[1] == "services")

    def is_program(path: Path) -> bool:
        module = ".".join(path.with_suffix("").parts)
        return (
            path.parts[1] in {"cli", "lab"}
            or path.name == "__main__.py"
            or f"from {module} import main" in entry_points
            or '\nif __name__ == "__main__":' in tree.text(path)
        )

    found = [
        f"{path}:{call.lineno}"
        for path in tree.modules("ctdbpy")
        if "print" in tree.text(path) and not is_program(path)
        for name, call, _ in _calls(path)
        if name == "print"
    ]
    assert not found
