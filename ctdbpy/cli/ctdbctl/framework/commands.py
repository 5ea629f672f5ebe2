# SPDX-License-Identifier: GPL-3.0-or-later
"""Building blocks for commands: groups, common options, and decorators that print a command's answer.

    @node.command("uptime")
    @node_option
    @prints_result
    def uptime(session: Session, node: int | None) -> Running:
        '''Show when a node's daemon started.'''
        with session.cluster() as cluster:
            return nodes.uptime(cluster, node=node)

The commands of a group are in a module of their own. It is imported only when one of them, or the group's
help, is needed.
"""

from __future__ import annotations

import functools
import importlib
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Concatenate, Final, ParamSpec, TypeVar, cast

import click
from click.shell_completion import CompletionItem

from ctdbpy.admin.commands.answers import Answer as Typed
from ctdbpy.cli.ctdbctl.framework.completers import complete_databases, complete_nodes
from ctdbpy.cli.ctdbctl.framework.remote import require_api_support
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.framework.watch import repeat
from ctdbpy.client.connection import NoDaemon
from ctdbpy.wire.constants import UNKNOWN_PNN

Answer = dict[str, Any]

_P = ParamSpec("_P")
_F = TypeVar("_F", bound=Callable[..., Any])

#: A key of `Context.meta`: the help lists all commands.
SHOW_PLUMBING: Final = "ctdbctl.show_plumbing"
_PLUMBING: Final = "For scripts and special cases"

#: Names of nodes in cluster.yaml: letters, digits, dots and hyphens, at least one of them a letter.
_NODE_NAME: Final = re.compile(r"(?=.*[A-Za-z])[A-Za-z0-9][A-Za-z0-9.-]*")

#: How similar a command has to be to be proposed. `remove` and `resume`, with 0.67, are different words.
_TYPO_RATIO = 0.75


class NodeType(click.ParamType):  # type: ignore[type-arg]  # click before 8.2 has none
    """A node, given by its number or its name. The command gets the number."""

    name = "node"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        if value.isdecimal() and int(value) < UNKNOWN_PNN:
            return int(value)
        session = ctx.find_object(Session) if ctx is not None else None
        if session is None or _NODE_NAME.fullmatch(value) is None:
            self.fail(f"{value!r} is neither the number nor the name of a node", param, ctx)
        try:
            return session.find_node(value)
        except NoDaemon as error:
            self.fail(
                f"{value!r} is not the number of a node, and names cannot be looked up: {error}", param, ctx
            )

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        return [CompletionItem(each) for each in complete_nodes(ctx, param, incomplete)]


NODE: Final = NodeType()


class CtlCommand(click.Command):
    """A command with the options --json and --only."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.params += [
            click.Option(
                ["--json"],
                is_flag=True,
                expose_value=False,
                callback=_session_setter("as_json"),
                help="Print JSON.",
            ),
            click.Option(
                ["--only"],
                metavar="FIELD",
                expose_value=False,
                callback=_session_setter("only"),
                help="Print only this field of the answer, one value per line.",
            ),
        ]

    def invoke(self, ctx: click.Context) -> Any:
        if (session := ctx.find_object(Session)) is not None and session.api:
            require_api_support(ctx)
        return super().invoke(ctx)


class Group(click.Group):
    """A group of commands that have --json and --only.

    modules: Modules that add commands to the group when they are imported.
    sections: The sections at the top of the help: title -> names of commands.
    plumbing: Commands that only `help --all` and the manual page list.
    """

    command_class = CtlCommand

    def __init__(
        self,
        *args: Any,
        modules: Sequence[str] = (),
        sections: Mapping[str, Sequence[str]] | None = None,
        plumbing: Sequence[str] = (),
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self._modules = modules
        self._sections = sections or {}
        self._plumbing = plumbing

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [name for names in self._all_sections().values() for name in names]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        command = super().get_command(ctx, cmd_name)
        for module in self._modules:
            if command is not None:
                break
            importlib.import_module(module)
            command = super().get_command(ctx, cmd_name)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        word = args[0]
        if not ctx.resilient_parsing and not word.startswith("-") and self.get_command(ctx, word) is None:
            proposals = " or ".join(f"'{each}'" for each in self._proposals(ctx, word.lower())[:3])
            ctx.fail(f"No such command {word!r}." + (f" Did you mean {proposals}?" if proposals else ""))
        return super().resolve_command(ctx, args)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands above the options."""
        self.format_commands(ctx, formatter)
        click.Command.format_options(self, ctx, formatter)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title, names in self._all_sections().items():
            rows = [(name, text) for name in names if (text := self._summary(name))]
            if rows and title == _PLUMBING and not ctx.meta.get(SHOW_PLUMBING):
                program, *words = ctx.command_path.split()
                formatter.write_paragraph()
                formatter.write_text(f"{title}: see '{' '.join([program, 'help --all', *words])}'.")
            elif rows:
                with formatter.section(title):
                    formatter.write_dl(rows)

    def _all_sections(self) -> dict[str, list[str]]:
        names = self._names()
        placed = set(self._plumbing).union(*self._sections.values())
        others = [name for name in names if name not in placed]
        title = "Other commands" if self._sections else "Commands"
        sections = {**self._sections, title: others, _PLUMBING: self._plumbing}
        return {title: [name for name in members if name in names] for title, members in sections.items()}

    def _names(self) -> list[str]:
        for module in self._modules:
            importlib.import_module(module)
        return sorted(self.commands)

    def _summary(self, name: str) -> str:
        """A command's whole first sentence. Empty for one that only other hosts' ctdbctl runs."""
        command = self.commands[name]
        return "" if command.hidden else command.get_short_help_str(limit=200)

    def _proposals(self, ctx: click.Context, word: str) -> list[str]:
        """Commands with this very name at the top or one level down; otherwise similar ones of this group."""
        import difflib

        root = ctx.find_root()
        if word == "help":
            return [f"{ctx.command_path} --help"]
        if isinstance(root.command, Group) and word in root.command._names():
            return [f"{root.command_path} {word}"]
        names = [name for name in self.list_commands(ctx) if self._summary(name)]
        nested = [
            f"{name} {word}"
            for name in names
            if isinstance(member := self.get_command(ctx, name), Group) and word in member._names()
        ]
        return [
            f"{ctx.command_path} {each}"
            for each in nested or difflib.get_close_matches(word, names, 1, _TYPO_RATIO)
        ]


class LazyGroup(Group):
    """A group whose members are imported when they are needed: name -> (module in `ctdbctl`, help)."""

    def __init__(self, *args: Any, rows: Mapping[str, tuple[str, str]], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._entries = rows

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self._entries:
            return None
        module = importlib.import_module(f"ctdbpy.cli.ctdbctl.{self._entries[cmd_name][0]}")
        command: click.Command = getattr(module, cmd_name.replace("-", "_"))
        return command

    def _names(self) -> list[str]:
        return list(self._entries)

    def _summary(self, name: str) -> str:
        return self._entries[name][1]


def group(
    text: str,
    *modules: str,
    sections: Mapping[str, Sequence[str]] | None = None,
    plumbing: Sequence[str] = (),
) -> Group:
    """A group with this help text. The other parameters are those of `Group`."""
    return Group(help=text, modules=modules, sections=sections, plumbing=plumbing)


def prints_result(function: Callable[Concatenate[Session, _P], Answer | Typed]) -> Callable[_P, None]:
    """Make a command print the answer that its function returns."""

    @functools.wraps(function)
    def show(*args: _P.args, **kwargs: _P.kwargs) -> None:
        session: Session = click.get_current_context().obj
        session.show(function(session, *args, **kwargs))

    return show


def _session_setter(field: str) -> Callable[[click.Context, click.Parameter, Any], None]:
    def callback(context: click.Context, param: click.Parameter, value: Any) -> None:
        # The option may come before or after the command. Its absence in one place must not reset it.
        is_absent = value is None or (value is False and not param.secondary_opts)
        if not is_absent and (session := context.find_object(Session)) is not None:
            setattr(session, field, value)

    return callback


#: The option --yes, for a command that calls Session.confirm.
yes_option = click.option(
    "-y",
    "--yes",
    is_flag=True,
    expose_value=False,
    callback=_session_setter("assume_yes"),
    help="Do not ask for confirmation.",
)

#: The options --wait and --no-wait, for a command that takes a while.
wait_option = click.option(
    "--wait/--no-wait",
    default=None,
    expose_value=False,
    callback=_session_setter("wait"),
    help="The command waits by default. --wait also prints its progress; --no-wait returns at once.",
)


#: The option --node, for a command about this node or another one.
node_option = click.option(
    "-n", "--node", type=NODE, metavar="NODE", help="The node (number or name). Default: this node."
)


def node_argument(function: _F) -> _F:
    """Add the argument NODE. Without it the command is about this node."""

    @functools.wraps(function)
    def wrapper(*args: Any, node: int | None, other: int | None, **kwargs: Any) -> Any:
        return function(*args, node=other if node is None else node, **kwargs)

    argument = click.argument("node", type=NODE, required=False, metavar="[NODE]")
    # Accept -n as well, because commands with other arguments have it.
    option = click.option("-n", "--node", "other", type=NODE, hidden=True)
    return cast(_F, argument(option(wrapper)))


def watch_option(function: _F) -> _F:
    """Add the option --watch, which shows the answer again whenever it has changed."""

    @functools.wraps(function)
    def wrapper(*args: Any, watch: bool, **kwargs: Any) -> Any:
        if not watch:
            return function(*args, **kwargs)
        return repeat(click.get_current_context().obj, lambda: function(*args, **kwargs))

    option = click.option(
        "-w", "--watch", is_flag=True, help="Keep running, and show the answer again whenever it changes."
    )
    return cast(_F, option(wrapper))


#: The argument DB: the name of a database, or its number with 0x.
database_argument = click.argument("database", metavar="DB", shell_complete=complete_databases)
