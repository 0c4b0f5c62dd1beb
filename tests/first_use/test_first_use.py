"""A first use works wherever a second one does. With $DENGINE_TREE, it tests another checkout."""

import pytest

import dengine
from tests.first_use.features import ASYNC, CLASSES
from tests.first_use.running import run
from tests.released.versions import Mixed

pytestmark = pytest.mark.long

SITUATIONS = ("fork", "threads", "exit_handler", "late_thread", "patched", "frozen", "destructor")
CELLS = [
    (kind, situation)
    for situation in SITUATIONS
    for kind in CLASSES
    # A destructor at exit has no event loop, and Python can no longer make one.
    if not (situation == "destructor" and kind in ASYNC)
]
# Python starts no thread there and imports nothing, so only what is open already can be used.
NOT_IN_DESTRUCTORS = {"open", "mirror", "machine", "snapshot"}


@pytest.mark.parametrize(("kind", "situation"), CELLS)
def test_each_feature_as_the_first_call(tmp_path, kind, situation):
    features = [*CLASSES[kind][1]]
    if situation == "destructor":
        features = [each for each in features if each not in NOT_IN_DESTRUCTORS]
    machines = {"machines": {"days": "tests.first_use.days:Days"}}
    with Mixed(tmp_path, n=1, settings=machines) as cluster:
        places = tmp_path, cluster.nodes[1].data, f"http://localhost:{cluster.nodes[1].http}"
        program = "-m", "tests.first_use.program", kind, situation, *places, *features
        status, failures = run(tmp_path, *program)
    assert not failures, failures
    assert status == 0


@pytest.mark.parametrize("kind", ["Store", "Client", "Engine", "AsyncClient"])
def test_each_public_method_is_a_feature(kind):
    public = {name for name in dir(getattr(dengine, kind)) if not name.startswith("_")}
    used = {"close", "start", "is_leader", "is_open", "leader", *CLASSES[kind][1]}
    assert not public - used
