"""Clusters whose nodes run different versions of a program."""

import textwrap

from tests.support.cluster import Cluster

WAIT_S = 15.0


class Programs(Cluster):
    """A cluster in which each node imports its program from its own directory."""

    def install(self, i: int, program: str) -> None:
        (self.nodes[i].directory / "program.py").write_text(textwrap.dedent(program))
