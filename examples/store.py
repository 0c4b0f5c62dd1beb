"""Count words in a local store, without a server or an event loop.

python examples/store.py [DIRECTORY]
"""

import sys
import tempfile

import dengine

TEXT = "the quick brown fox jumps over the lazy dog and the cat"


def add_one(store: dengine.Database, key: str) -> None:
    """Increment a counter with compare-and-swap. `store.add(key)` does this in one call."""
    while True:
        entry = store.entry(key)  # the value and its revision, or None
        count = int(entry.value) + 1 if entry else 1
        try:
            store.put(key, str(count), if_revision=entry.mod_revision if entry else 0)
            return
        except dengine.errors.ConflictError:
            pass  # lost a race with another writer; retry


def count_words(store: dengine.Database, text: str) -> None:
    """Count each word. By default, every write is on disk when it returns."""
    for word in text.split():
        add_one(store, f"word/{word}")


def main(directory: str) -> None:
    with dengine.connect(directory) as store:
        count_words(store, TEXT)
        print(f"{store.count()} words at revision {store.scan().revision}")

        # Iterators read a snapshot, so it is safe to write in the loop.
        for key, value in store.items(prefix="word/t"):
            store.put(key, "0")
            print(f"{key.decode()} = {value.decode()}")

        store.delete("word/dog")
        print(store.get("word/dog") is not None)

    with dengine.connect(directory) as store:  # the data would also survive kill -9
        print(f"{store.count()} words, word/fox = {int(store.get('word/fox', 0))}")


if __name__ == "__main__":
    if len(sys.argv) > 1:
        main(sys.argv[1])
    else:
        with tempfile.TemporaryDirectory() as directory:
            main(directory)
