"""Run scenario files and print their output, or write it back into the files with --update.

    python -m tests.scenarios [--update] FILE...

Each .txt file here scripts a situation from a paper or bug report on the simulator. Its first line
is `# title -- source`. Lines that begin with `>` hold commands, separated by semicolons, and the
other lines are the expected output. A frame takes 1 ms, an fsync 2 ms and a tick 10 ms. A power cut
loses everything unsynced, and election timeouts come from a fixed seed.

To add a scenario, write the commands, run it with --update, and check the output against the
source. Also check that breaking the rule in the core changes the output.

Each command is a method in play.py. `1-2` is a connection, `1->2` one direction of it, and `1` all
connections of node 1.

    cluster nodes=3 strategy=MemFirst timeout=60s
        Create stopped nodes. A long timeout prevents spontaneous elections. The other options are
        promise= (the minimum election timeout), heartbeat=, lease= and segment=.
    has 2 1 1 3 term=4
        Preset node 2's term and the terms of its entries. The first entry is the configuration.
    form
        Start all nodes and wait until they settle.
    start 2; kill 2; stop 2; power 2; wipe 2
        Start, kill or stop a node, cut its power, or delete its directory.
    run 20ms; until primary 2
        Advance time. Also until precandidate, candidate, leader, dead, answered or settled.
    campaign 2
        Expire the node's election timeout as early as allowed.
    pause 2 3s; clock 2 +3s; promise 2 400ms
        Pause a node, shift its clock, or change its minimum election timeout for the next start.
    put 1 k v 2s; delete 1 k; get 1 k lease
        Send a request to node 1, with a default timeout of 5 s. `x*3000` is a long value.
    cut 1-2; heal 1-2; reset 1-2
        Drop all frames (the connection breaks after 1.2 s), restore the link, or break it now.
    hold 1->2; release 1->2; messages 1->2
        Hold frames back, release them, or list them.
    deliver 1->2 3; repeat 1->2 3; drop 1->2 3
        Deliver, duplicate or drop held frames.
    append 1->2 4..5 commit=9
        Send only these entries. `3..2` is a heartbeat, and `crc=other` alters the previous entry.
    frame 3->1 vote term=9 last=7 of=2
        Inject `vote`, `voted`, `heard round=` or `durable`, with `pre`, `granted` or `rejected`.
    trace vote pre-vote
        Print these frames as they arrive.
    stall 1 2s; fail 1 sync; tear 1 100
        Stall the disk, fail its next `sync` or `write`, or tear a write after 100 bytes.
    fill 1 0; free 1; unreserve 1
        Fill the disk, free it again, or replace a dead node's reserve file with other data.
    flip 1 entry 3; flip 1 meta 0 1; flip 1 snapshot
        Kill the node and flip a bit in an entry, in these slots or in the newest snapshot.
    nodes; logs; log 1; told
        Show roles, terms of entries (a bar follows the commit index), entries, or responses.
    agree
        Wait for convergence, and check all responses against the log.
"""

import sys
from pathlib import Path

from tests.scenarios.play import Failure, play


def main(update: bool, files: list[str]) -> None:
    for path in map(Path, files):
        lines = []
        try:
            for line in play(path):
                lines.append(line)
                if not update:
                    print(line)
        except Failure as failure:
            sys.exit(str(failure))
        if update:
            path.write_text("".join(f"{line}\n" for line in lines))


if __name__ == "__main__":
    main("--update" in sys.argv, [name for name in sys.argv[1:] if name != "--update"])
