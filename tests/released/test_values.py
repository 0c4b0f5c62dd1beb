"""Generated values and types are read back as in 0.3 and 0.4, and their logs replay alike."""

import json
import re
from pathlib import Path

from tests.released import versions

# What 0.3 destroyed in silence.
DESTROYED = re.compile(
    r"`(bytes|bytearray)` would be read as `str`|`str` would be read as `bytes`"
    r"|omits or alters the field `\S*_value`"
)
TAGGED = "'type': 'Struct'"  # until 0.5, bytes in such an undeclared struct became their base64


def run(tree, *arguments):
    done = versions.run(tree, Path(__file__).with_name("values.py"), *arguments)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def compare(old, before, after):
    accepted = [(was, now) for was, now in zip(before, after, strict=True) if "read" in was]
    changed = [(was, now) for was, now in accepted if was != now]
    print(f"{old.name} accepts {len(accepted)} of {len(before)}; {len(changed)} are now refused")
    assert len(accepted) > len(before) / 4
    assert not [
        (was, now)
        for was, now in changed
        if not (old.name == "0.3" or TAGGED in was["read"])
        or not DESTROYED.search(now.get("error", ""))
    ]


def test_values_are_read_back_the_same(tmp_path, old):
    compare(
        old, run(old, tmp_path / "old", "values"), run(versions.THIS, tmp_path / "new", "values")
    )


def test_commands_get_the_same_arguments_and_replay_to_the_same_state(tmp_path, old):
    before, old_state = run(old, tmp_path / "old", "commands")
    after, new_state = run(versions.THIS, tmp_path / "new", "commands")
    compare(old, before, after)
    assert run(versions.THIS, tmp_path / "old", "replay") == old_state
    if versions.LEVELS[old.name] == versions.LEVEL:
        assert run(old, tmp_path / "new", "replay") == new_state
