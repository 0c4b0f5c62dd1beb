"""Clusters whose nodes run different versions of a program."""

import textwrap
from contextlib import contextmanager

import pytest

from dengine._machines.runner import Runner
from dengine._machines.sources import function_hash
from tests.support.cluster import Cluster

WAIT_S = 15.0


@contextmanager
def as_if_killed():
    """Let single nodes close without saving their state, so that the next start runs the log."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Runner, "has_new_commands", lambda *_: False)
        yield


def declare(edited, original):
    """Give a command the `same_effect` that the error for its edit would suggest."""
    edited.same_effect = f"{original.own_hash}-{edited.own_hash}"


def hash_in(source, name):
    """Return the hash of the first method with this name in a program's text."""
    return function_hash(source[source.index(f"    def {name}(") :].splitlines(keepends=True))


class Programs(Cluster):
    """A cluster in which each node imports its program from its own directory."""

    def install(self, i: int, program: str) -> None:
        (self.nodes[i].directory / "program.py").write_text(textwrap.dedent(program))
