"""Search embeddings with spawned workers that all read one shared store. Needs numpy.

python examples/embeddings.py DIRECTORY
"""

import multiprocessing
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial

import numpy as np

import dengine

DOCUMENTS, DIMENSIONS, WORKERS = 2000, 768, 4


def best_match(
    vectors: dengine.Typed[np.ndarray], query: np.ndarray, names: list[str]
) -> tuple[float, str]:
    """Run in a worker. Its reads come from the store's memory, of which there is only one copy."""
    return max((float(vectors[name] @ query), name) for name in names)


def main(directory: str) -> None:
    with dengine.connect(directory) as db:
        vectors = db.typed("vectors/", np.ndarray, codec="npy")
        if not vectors:  # random numbers stand in for the output of a model
            rows = np.random.default_rng(1).standard_normal((DOCUMENTS, DIMENSIONS), np.float32)
            vectors.update({f"doc{n}": row / np.linalg.norm(row) for n, row in enumerate(rows)})
        names, search = list(vectors), partial(best_match, vectors, vectors["doc7"] + 0.01)
        with ProcessPoolExecutor(WORKERS, multiprocessing.get_context("spawn")) as pool:
            # The view is pickled without its data, and each worker attaches to the store.
            score, name = max(pool.map(search, [names[n::WORKERS] for n in range(WORKERS)]))
        print(f"the closest of {len(names)} vectors is {name}, with a score of {score:.1f}")


if __name__ == "__main__":
    main(*sys.argv[1:])
