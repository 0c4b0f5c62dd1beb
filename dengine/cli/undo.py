"""`dengine undo`: returns the keys that changed in an interval to what they were before."""

from __future__ import annotations

import heapq
import shlex
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from tempfile import SpooledTemporaryFile
from typing import TYPE_CHECKING

import click

from dengine import errors
from dengine._api.many import Progress
from dengine._model.status_text import number
from dengine._node.past.reading import Cursor
from dengine._system.addresses import with_shown_addresses
from dengine._system.points import Point
from dengine.cli import past as sources
from dengine.cli.arguments import TextCommand, bytes_of, confirm, ignored_prefix_option, yes_option
from dengine.cli.attach import attached, directory_option
from dengine.cli.kv import endpoint_option
from dengine.cli.listing import escape
from dengine.cli.output import print_error, print_to_stderr, standard_output
from dengine.cli.progress import Bar
from dengine.cli.undo_plan import EXAMPLES, Group, Outcome, Plan, Spool, Write
from dengine.client import Client

if TYPE_CHECKING:
    from dengine._api._sync import Database

SOME_LEFT = 7  # exit status
SPOOL_BYTES = 8 << 20  # old values beyond this size go to a temporary file
# A batch fits a node's default limit on requests, and keeps it busy for only a few milliseconds.
BATCH_WRITES, BATCH_BYTES = 2000, 700_000
ARGUMENTS = "dengine.arguments"  # in click's `meta`


class UndoCommand(TextCommand):
    """Remembers its arguments, so that it can print how to run it again."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.meta[ARGUMENTS] = [*args]
        return super().parse_args(ctx, args)


@click.command(cls=UndoCommand)
@click.argument("prefixes", nargs=-1, metavar="PREFIX...")
@ignored_prefix_option
@click.option("--all", "is_all", is_flag=True, help="Undo the changes of all keys.")
@sources.interval_options
@yes_option
@directory_option
@endpoint_option
@sources.node_options
def undo(
    prefixes: tuple[str, ...],
    is_all: bool,
    since: Point,
    until: Point | None,
    yes: bool,
    directory: str | None,
    endpoint: str,
    health: str,
    timeout: float,
) -> None:
    """Undo the changes to the keys with a PREFIX in an interval.

    Restores the keys that were overwritten or deleted, and deletes those that were created. It
    first shows what it would do, and asks. POINT is as in `dengine history`.

    A key that was written again after the interval stays as it is. Such keys are printed at the
    end, and the exit status is then 7. Locks, state machines and keys that had a TTL or a lease
    before the interval are left alone.

    The writes are ordinary ones, in several batches. If the command is interrupted, repeat it with
    the revisions that it has printed. With access control, it needs the backup permission, and the
    rights to read and write those keys.
    """
    if is_all == bool(prefixes) or not all(prefixes):
        raise click.UsageError("Give at least one PREFIX, none of which is empty, or else --all.")
    with ExitStack() as stack:
        db: Database
        if directory is None:
            past = stack.enter_context(sources.opened(None, health, timeout))
            db = client = stack.enter_context(Client(endpoint, timeout))
            sources.require_same_cluster(past, client)
        else:
            # The store is attached first, so that a closed store gets a node, whose past is then
            # read.
            db = stack.enter_context(attached(directory, "endpoint"))
            past = stack.enter_context(sources.opened(directory, health, timeout))
        first = past.resolve(since)
        archive = past.archive_with(first.revision)
        last = past.resolve(archive.contents["revision"] if until is None else until)
        if last.revision < first.revision:
            raise click.UsageError(f"--until, {last}, is before --since, {first}.")
        print_error(f"undoing the changes after {first}, up to {last}")
        print_error(f"to repeat this, run: {command_for(first.revision, last.revision)}")

        files = [stack.enter_context(SpooledTemporaryFile(SPOOL_BYTES)) for _ in range(2)]
        plan, writes = Plan(first.revision, last.revision, files[0]), Spool[Write](files[1])
        with sources.showing_progress(past):
            cursor = past.changes_after(
                first.revision, [*map(bytes_of, prefixes or [""])], plan.add
            )
            cursor.require_current()
            if until is not None:
                cursor.advance(last.revision + 1)
                commands = cursor.replay.commands
            cursor.catch_up()
            cursor.require(last.revision)
        outcome = Outcome()
        commands = cursor.replay.commands if until is None else commands
        if total := preview(plan, cursor, writes, outcome, commands):
            if until is None:
                print_error("without --until, this undoes every change up to now, also good ones")
            confirm("Make these changes?", yes)
            # Catch up with what was written while the question was open.
            cursor.catch_up()
            write_all(db, (plan.still_due(each, outcome) for each in writes), outcome, total)
    report(outcome)


def command_for(since: int, until: int) -> str:
    """Return the command that was given, with revisions in place of its points."""
    given = iter(click.get_current_context().meta[ARGUMENTS])
    words = ["dengine", "undo", "--since", str(since), "--until", str(until)]
    for word in given:
        if word == "--":
            words += word, *given
        elif word.lower() in ("--since", "--until"):
            next(given)
        elif not word.lower().startswith(("--since=", "--until=")):
            words.append(word)
    return with_shown_addresses(shlex.join(words))


def preview(
    plan: Plan, cursor: Cursor, writes: Spool[Write], outcome: Outcome, commands: int
) -> int:
    """Work out the writes, show what they would do, and return their number."""
    overwritten, deleted, created = Group(), Group(), Group()
    for batch in batches(plan.writes(cursor.replay.pin(), outcome)):
        writes.append(batch)
        created.add([key for key, old, _ in batch if old is None])
        overwritten.add([key for key, old, revision in batch if old is not None and revision])
        deleted.add([key for key, _, revision in batch if not revision])
    later = Group(len(outcome.written_later), outcome.written_later[:EXAMPLES])
    leased = Group(len(outcome.had_lease), heapq.nsmallest(EXAMPLES, outcome.had_lease))
    for what, group in {
        "overwritten keys to restore": overwritten,
        "deleted keys to restore": deleted,
        "created keys to delete": created,
        "keys that have their old value": Group(outcome.done),
        "keys left alone, since they were written or deleted later": later,
        "keys left alone, since they had a TTL or a lease": leased,
        "changes of locks, which are left alone": Group(plan.locks),
        "transactions that would be undone only in part": plan.partial(outcome),
        "commands of state machines, which are not undone": Group(commands),
    }.items():
        if group.count:
            more = [b"..."] * (0 < len(group.examples) < group.count)
            examples = b", ".join([*map(escape, group.examples), *more]).decode()
            print_to_stderr(f"{number(group.count):>11}  {what}{examples and ': '}{examples}")
    total = overwritten.count + deleted.count + created.count
    if not (total or outcome.done or outcome.written_later or outcome.had_lease):
        print_error(
            "no such key changed in this interval; check the prefix with `dengine history`, and "
            "give --since a point before the first bad change"
        )
    elif not total:
        print_error("there is nothing to write")
    return total


def write_all(db: Database, writes: Iterable[list[Write]], outcome: Outcome, total: int) -> None:
    try:
        with Progress("written") as progress, Bar("undo", total, in_bytes=False) as bar:
            for batch in filter(None, writes):
                write(db, batch, outcome, progress)
                bar(len(batch))
    except KeyboardInterrupt:
        raise errors.OutcomeUnknownError(
            f"interrupted after {progress}, and possibly more; to finish, run the command that was "
            "printed"
        ) from None
    print_error(str(progress))
    if outcome.first_revision:
        interval = f"--since {outcome.first_revision - 1} --until {outcome.last_revision}"
        print_error(
            f"to take this back, undo the same prefixes with {interval}; that interval also has "
            "what others wrote meanwhile, so read its preview"
        )


def batches(writes: Iterable[Write]) -> Iterator[list[Write]]:
    batch: list[Write] = []
    size = 0
    for each in writes:
        key, old, _ = each
        more = 3 * len(key) + len(old or b"")  # the key is also in a condition and in a read
        if batch and (len(batch) == BATCH_WRITES or size + more > BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(each)
        size += more
    if batch:
        yield batch


def write(db: Database, writes: list[Write], outcome: Outcome, progress: Progress) -> None:
    """Write a batch. If a key has changed since the replay, or a limit is low, write its halves."""
    try:
        with db.batch(if_revisions={key: revision for key, _, revision in writes}) as batch:
            for key, old, _ in writes:
                if old is None:
                    del batch[key]
                else:
                    batch[key] = old
    except (errors.ConflictError, errors.TooLargeError) as error:
        if len(writes) > 1:
            write(db, writes[: len(writes) // 2], outcome, progress)
            write(db, writes[len(writes) // 2 :], outcome, progress)
            return
        if isinstance(error, errors.TooLargeError):
            raise
        [(key, old, _)] = writes
        # If the key already has its old value, another run of the command was faster.
        if db.get_many([key]) != [old]:
            outcome.written_later.append(key)
    else:
        progress.count += len(writes)
        outcome.last_revision = batch.revision or 0
        outcome.first_revision = outcome.first_revision or outcome.last_revision


def report(outcome: Outcome) -> None:
    """Print the keys that were written again later, and exit with SOME_LEFT if there are any."""
    if left := sorted(outcome.written_later):
        print_error("these keys were written or deleted later, and stay as they are:")
        output = standard_output()
        output.writelines(escape(key) + b"\n" for key in left)
        output.flush()
        click.get_current_context().exit(SOME_LEFT)
