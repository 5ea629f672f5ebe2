# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl completion`: print the shell completion script."""

from __future__ import annotations

import click
from click.shell_completion import get_completion_class


@click.command()
@click.argument("shell", type=click.Choice(("bash", "zsh", "fish")))
def completion(shell: str) -> None:
    """Print the lines that make SHELL complete ctdbctl's commands and options.

    \b
    bash: eval "$(ctdbctl completion bash)"
    zsh:  eval "$(ctdbctl completion zsh)"
    fish: ctdbctl completion fish | source
    """
    kind = get_completion_class(shell)
    assert kind is not None, "click knows all of these shells"
    click.echo(
        kind(click.get_current_context().find_root().command, {}, "ctdbctl", "_CTDBCTL_COMPLETE").source()
    )
