from dengine._core.node.memory_limit import MemoryLimit
from dengine._core.raft.raft import Raft
from dengine._core.snapshot.transfer import Transfer
from dengine._core.store.kv import KV
from dengine._core.store.watchers import Watchers

class Core:
    """The components of one node."""

    lacks_files: bool  # a restart would lose writes, so it accepts no more

    @property
    def kv(self) -> KV: ...
    @property
    def memory(self) -> MemoryLimit: ...
    @property
    def raft(self) -> Raft: ...
    @property
    def transfer(self) -> Transfer: ...
    @property
    def watchers(self) -> Watchers: ...
    @property
    def single_node(self) -> bool:
        """Whether this is a single-node cluster."""
    @property
    def is_empty(self) -> bool:
        """Whether the node started without data, and has not caught up yet."""
    @property
    def failed(self) -> Exception | None:
        """The error that stopped the node, if any."""
    @property
    def unavailable(self) -> str | None:
        """Why the node cannot serve writes and consistent reads, or None if it can."""
    @property
    def warnings(self) -> list[str]:
        """Warnings to be logged, from recovery and from later problems."""
