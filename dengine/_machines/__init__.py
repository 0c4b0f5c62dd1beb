"""User-defined replicated state machines.

base            `Machine`, `command` and `query`
method          the encoding of one method's arguments and results
shapes          which arguments and fields a command can decode
serialization   the default `save` and `load`
digests         the hash of a state
command_results results, errors, and the result cache for retries
sources         hashes of the machines' source code
mentions        the globals and attributes in a piece of syntax
uses            which definitions of its module a command uses
edits           whether two programs have the same code for a command
versions        what the nodes' programs announce, and which commands all can run
state           a node's machines and their replicated metadata
initial         making a used machine like a new one, for its own `load`
saving          when and where the state is saved
runner          running commands in log order, and rollback
verdicts        the protocol by which nodes agree on the outcomes of commands
agreement       sending that protocol's messages
divergence      detection of nondeterministic commands
sync_runner     machines in a `Store`
async_runner    machines in an `Engine` or a server
worker          the thread that runs a server's machines
"""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._machines import async_runner, method, state, sync_runner, worker  # noqa: F401

later.import_on_use(globals())
