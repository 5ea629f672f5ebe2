# SPDX-License-Identifier: GPL-3.0-or-later
"""What the last release offered is still there. `cluster/test_promises.py` opens what it has stored."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys

import pytest

from tests.releases import LAST_RELEASE, PROMISED, ROOT, build_release

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

#: No manual has shown these flags. The changelog names their successors.
REMOVED_FLAGS = {
    *(f"ctdbctl {command} -n" for command in ("cluster init", "config apply", "log show", "events")),
    "ctdbctl events --number",
    "ctdbctl share continuous --step",
    "ctdbctl share continuous --this-node",
}


@pytest.fixture(scope="module", params=PROMISED)
def old(request):
    return build_release(request.param)


def ask(tree, function, *arguments):
    argv = [sys.executable, "-P", ROOT / "tests/tidy/interfaces.py", tree, function]
    environ = {**os.environ, "PYTHONPATH": str(tree)}
    return json.loads(subprocess.check_output(argv, input=json.dumps(arguments), env=environ, text=True))


def test_every_command_line_is_still_accepted(old):
    before, now = ask(old, "commands"), ask(ROOT, "commands")
    assert len(before) > 100
    assert not before.keys() - now.keys()
    refused = {
        f"{command} {flag}"
        for command, flags in before.items()
        for flag in {*flags, *now[command]}
        if not flag_still_fits(flags.get(flag), now[command].get(flag))
    }
    assert refused <= REMOVED_FLAGS


def user_manual():
    """All pages of the last release that are written for users."""
    pages = sorted((build_release(LAST_RELEASE) / "docs").rglob("*.md"))
    return "\n".join(page.read_text() for page in pages if page.parent.name not in ("internals", "decisions"))


def test_each_module_that_the_manual_runs_is_still_there():
    modules = set(re.findall(r"python3? -m (ctdbpy[\w.]*\w)", user_manual()))
    assert modules
    for module in modules:
        path = ROOT / module.replace(".", "/")
        assert path.with_suffix(".py").exists() or (path / "__main__.py").exists(), module


def flag_still_fits(before, now):
    if before is None:
        return not now.get("is_required")
    if not before or not now:
        return now is not None
    return (
        now["takes"] == before["takes"]
        and now["is_required"] <= before["is_required"]
        and (not now["choices"] or set(before["choices"]) <= set(now["choices"]))
    )


def test_the_api_keeps_its_methods_and_the_types_and_numbers_of_its_fields(old):
    before, now = protos(old), protos(ROOT)
    assert len(before) > 500
    assert not {name for name, was in before.items() if now.get(name) not in (was, f"optional {was}")}


def protos(tree):
    found = {}
    for file in (tree / "ctdbpy/api/v1").glob("*.proto"):
        scope = []
        for text in re.findall(r"[^{};]*[{};]", re.sub(r"//.*|v1\.", "", file.read_text())):
            statement = " ".join(text.split())
            if call := re.match(r"rpc (\w+) ?(.*?) ?[;{]", statement):
                found[f"{'.'.join(scope)}/{call[1]}"] = call[2]
            elif field := re.fullmatch(r"(.*?)(\w+) = (\d+).*;", statement):
                found[".".join([*filter(None, scope), field[2]])] = f"{field[1]}= {field[3]}"
            if statement.endswith("{"):
                scope.append("" if statement.startswith("oneof") else statement.split()[1])
            elif statement.endswith("}"):
                scope.pop()
    return found


def test_no_configuration_key_is_gone(old):
    before = set(ask(old, "configuration_keys"))
    assert len(before) > 100
    assert not before - set(ask(ROOT, "configuration_keys"))


def test_the_cluster_files_of_the_old_manual_mean_the_same(old):
    example = (old / "etc/cluster.yaml").read_text()
    texts = {"example": example, "uncommented": re.sub(r"(?m)^#(?=[a-z ] *\S)(?! \S)", "", example)}
    nodes = "nodes: [{number: 0, address: 10.0.0.1}]\n"
    for page in old.glob("docs/**/*.md"):
        text = page.read_text()
        indented = [re.sub(r"(?m)^    ", "", each) for each in re.findall(r"(?m)(?:^    .*\n)+", text)]
        for number, block in enumerate([*re.findall(r"(?ms)^```yaml\n(.*?)^```", text), *indented]):
            texts[f"{page.name}#{number}"] = block if re.search(r"(?m)^nodes:", block) else nodes + block
    before = ask(old, "cluster_files", texts)
    assert len(before) > 5
    assert ask(ROOT, "cluster_files", {name: texts[name] for name in before}) == before


@pytest.mark.parametrize(
    ("pattern", "globs"),
    [
        (r"\bctdbpy_[a-z_]+\b", ("etc/prometheus/*", "etc/grafana/*", "ctdbpy/api/*metrics.py")),
        (r"alert: (\w+)", ("etc/prometheus/*",)),
        (r"(?m)^([a-z]\w*) ?\(\)", ("eventscripts/functions",)),
        (r"(?m)^\s*(?:export )?([A-Z][A-Z_]+|ctdb_\w+|script_\w+)=", ("eventscripts/functions",)),
    ],
    ids=["metrics", "alerts", "functions of scripts", "variables of scripts"],
)
def test_no_name_is_gone(old, pattern, globs):
    def names(tree):
        files = [file for glob in globs for file in tree.glob(glob) if file.is_file()]
        return {name for file in files for name in re.findall(pattern, file.read_text())}

    assert names(old)
    assert not names(old) - names(ROOT)


def test_no_event_script_and_no_unit_is_gone(old):
    files = [
        path.relative_to(old) for glob in ("eventscripts/**/*", "etc/*.service") for path in old.glob(glob)
    ]
    assert files
    assert not [path for path in files if not (ROOT / path).exists()]


def test_every_call_of_a_python_name_in_the_manual_still_fits(old):
    names = ask(old, "shown_names", user_manual())
    before, now = ask(old, "signatures", names), ask(ROOT, "signatures", names)
    assert len(before) > 150
    assert {
        "ctdbpy.client.drain.resume",
        "ctdbpy.client.sight.look",
        "ctdbpy.api.client.Follower",
    } <= before.keys()
    assert not before.keys() - now.keys()
    assert not {name: found for name in before if (found := call_problems(before[name], now[name]))}


def call_problems(old, new):
    """Why a call that fitted the old parameters may not fit the new ones."""
    if old is None or new is None or any(kind.startswith("VAR_") for _, kind, _ in new):
        return []
    old, new = ([each for each in side if each[0] != "self"] for side in (old, new))
    before, after = ([name for name, kind, _ in side if kind.startswith("POSITIONAL")] for side in (old, new))
    names = {name for name, _, _ in new}
    found = []
    for name, kind, _ in old:
        if name not in names and kind in ("POSITIONAL_OR_KEYWORD", "KEYWORD_ONLY"):
            found.append(f"'{name}' is gone")
        elif name in before and name in names and after[before.index(name) :][:1] != [name]:
            found.append(f"'{name}' has another place")
    given = {name for name, _, _ in old} | set(after[: len(before)])
    return found + [
        f"'{name}' is required" for name, _, has_default in new if not has_default and name not in given
    ]
