"""One request to a cluster, until there is a final answer or its time is over.

Decides who is asked next, and when: at once where one refuses, after a moment where one is silent,
which goes on being waited for. Which answers are final stands in the table of outcomes. All copies
of a write have the same Idempotency-Key, under which the nodes apply it once; they know it for
55 s, so no copy is sent later than REPEAT_S after the first.
How one waits for them is left to who drives the call: a thread, or a task of asyncio.
"""
from __future__ import annotations

import select
import time
from collections.abc import Generator, Sequence
from typing import Generic, TypeVar

from dengine import errors
from dengine._model.outcomes import OUTCOMES, Data, Meaning, Then
from dengine.client._commands.kv import Request
from dengine.client._connection import (
    MALFORMED,
    Answer,
    Connection,
    Copies,
    Lookup,
    Lost,
    Rest,
    WrongPort,
)
from dengine.client._endpoint import Endpoint, Place
from dengine.client._response import HTTP_PORT, error_of, refusal_in

REPEAT_S = 10.0
# Who says nothing for so long may be dead: another is asked as well. Short enough that within the
# default time-out all of them can still say that there is no leader, which they do after 5 s.
PATIENCE_S = 0.4
SLOW = 4.0  # so many times the usual wait is no silence: a busy cluster gets no copies
AGAIN_S = 0.05  # from the last refusal of all to the next round; each time twice as long
AGAIN_MOST_S = 1.0
LONGEST_S = 1e9  # a time-out; one that is infinite is as long
ENDLESS_ASK_S = 30.0  # with that one: then who is not there, or refuses, is not asked again

T = TypeVar("T")
Events = Sequence[tuple[int, int]]  # descriptors that are ready, as a poll names them
Steps = Generator[float, Events, T]  # yields for how many seconds to wait, is sent what is ready


class Usual:
    """How long an answer takes, as all calls of a client see it."""

    seconds = 0.0

    def took(self, seconds: float) -> None:
        self.seconds += (seconds - self.seconds) / 8


class Call(Generic[T]):
    """A request and all who were asked. `poll` watches their connections: whoever drives the call
    waits for it between two steps."""

    def __init__(self, endpoints: Sequence[Endpoint], timeout: float, usual: Usual,
                 request: Request[T], poll: select.poll | select.epoll) -> None:
        self.endpoints, self.timeout, self.usual = endpoints, timeout, usual
        self.request, self.write, self.poll = request, request.write, poll
        self.copies = Copies(REPEAT_S if self.write else None)
        self.next = time.monotonic()  # when somebody else may be asked
        self.end = self.next + min(timeout, LONGEST_S)
        self.last = self.end if timeout < LONGEST_S else self.next + ENDLESS_ASK_S
        self.pause = AGAIN_S
        self.todo: list[Place | Endpoint] = []  # who is still to be asked in this round
        self.open: dict[int, tuple[Place, Connection]] = {}
        self.lookups: dict[int, tuple[Endpoint, Lookup]] = {}
        self.resting: dict[Place | Endpoint, float] = {}  # until when, by its Retry-After
        self.reasons: dict[Place | Endpoint, str] = {}
        self.refusal: errors.Error | None = None
        self.unknown = False  # whether a copy may have been applied
        # What it comes to where no node took it; one may say it more exactly.
        self.outcome = OUTCOMES["PROPOSED_NOTHING" if self.write else "NO_LEADER"]
        self.answered: tuple[Endpoint, int] | None = None  # who answered last, with which status
        self.no_s = 0.0  # the longest that one took to say that it proposed nothing

    def steps(self) -> Steps[T]:
        """Ends with what the caller gets, or an error of dengine. To close it before gives the
        request up."""
        try:
            while (now := time.monotonic()) < self.end:
                more = self.may_ask(now)
                answer = None
                if more and now >= self.next:
                    answer = self.ask_next(now)
                elif more or self.open or self.lookups:
                    answer = self.hear((yield (min(self.next, self.end) if more else self.end)
                                        - now))
                else:
                    break
                if answer is not None:
                    return self.result(answer)
            raise self.failure()
        except errors.RequestError as error:
            raise self.request.refused(error) from None
        finally:
            for place, connection in self.open.values():
                place.give_up(connection)

    def may_ask(self, now: float) -> bool:
        """Somebody else, now or after a pause. No more than a majority at once: one of them lives
        if the cluster does."""
        count = sum(max(1, len(endpoint.places)) for endpoint in self.endpoints)
        if self.refusal or now > self.last or len(self.open) + len(self.lookups) > count // 2:
            return False
        if not self.write or self.copies.count == 0:
            return True
        # If nothing is changed so far, then nobody is asked whose answer would come too late.
        return now < self.copies.latest and (self.unknown or self.end - now > self.no_s)

    # ------------------------------------------------------------------------------ who is asked
    def ask_next(self, now: float) -> Answer | None:
        if not self.todo:
            self.todo = self.round()
        if not self.todo:
            self.next = min((at for at in self.resting.values() if at > now), default=self.end)
            return None
        self.next = now + self.patience()
        who = self.todo.pop(0)
        try:
            if isinstance(who, Endpoint):
                lookup = who.look_up()
                self.lookups[lookup.fileno()] = who, lookup
                self.poll.register(lookup, select.POLLIN)
                return None
            connection = who.connection()
        except Lost as lost:
            self.put_off(who, str(lost))
            return None
        fd = connection.sock.fileno()
        self.open[fd] = who, connection
        self.poll.register(fd, select.POLLIN | select.POLLOUT)
        connection.ask(self.request.to(who.endpoint.name, who.endpoint.login.header), self.copies,
                       streamed=self.request.streamed)
        return self.go_on(fd)

    def round(self) -> list[Place | Endpoint]:
        """All who are not being asked. Who answered well comes first, in the order that was given;
        a name is looked up where no address is known for it, or one did not answer."""
        asked = {who for who, _ in (*self.open.values(), *self.lookups.values())}
        asked.update(who for who, at in self.resting.items() if at > time.monotonic())
        found: list[tuple[float, Place | Endpoint]] = []
        for endpoint in self.endpoints:
            found += [(place.failed, place) for place in endpoint.places]
            if endpoint.outdated:
                found.append((float("inf") if endpoint.places else endpoint.failed, endpoint))
        return [who for _, who in sorted(found, key=lambda pair: pair[0]) if who not in asked]

    def patience(self) -> float:
        """How long a silence has to be for somebody else to be asked as well."""
        return max(min(PATIENCE_S, self.timeout / (len(self.endpoints) + 1)),
                   min(SLOW * self.usual.seconds, self.timeout / 3))

    def put_off(self, who: Place | Endpoint, why: str, after: float = 0.0) -> None:
        """It did not answer as it should: the next one's turn, or after a pause that of all."""
        who.failed = time.monotonic()
        self.reasons[who] = why
        self.resting[who] = who.failed + after
        self.pause = max(self.pause, min(after, AGAIN_MOST_S))
        self.go_to_next()

    def go_to_next(self) -> None:
        self.next = time.monotonic()
        if not self.todo:
            self.next += self.pause
            self.pause = min(2 * self.pause, AGAIN_MOST_S)

    # ------------------------------------------------------------------------------ what they say
    def hear(self, ready: Events) -> Answer | None:
        for fd, _ in ready:
            if fd in self.lookups:
                self.looked_up(fd)
            elif fd in self.open and (answer := self.go_on(fd)) is not None:
                return answer
        return None

    def looked_up(self, fd: int) -> None:
        endpoint, lookup = self.lookups.pop(fd)
        self.poll.unregister(fd)
        try:
            endpoint.looked(lookup)
        except Lost as lost:
            self.put_off(endpoint, str(lost))
            return
        self.reasons.pop(endpoint, None)
        asked = {*self.reasons, *self.todo, *(place for place, _ in self.open.values())}
        self.todo[:0] = [place for place in endpoint.places if place not in asked]
        self.go_to_next()

    def go_on(self, fd: int) -> Answer | None:
        """One connection, as far as it gets. An answer, if it is final."""
        place, connection = self.open[fd]
        sent, waited = connection.sent, connection.waits_to_send
        try:
            answer = connection.go_on()
        except (Lost, WrongPort) as error:
            self.close(fd)
            place.give_up(connection)
            if isinstance(error, WrongPort):
                self.refused(errors.RequestError(f"{place.url} is the port on which a node hears "
                                                 f"the others (Raft): {HTTP_PORT}"))
                return None
            self.unknown |= self.write and error.sent
            place.endpoint.outdated = place.endpoint.is_name
            self.put_off(place, str(error))
            return None
        if answer is None:
            if connection.sent > sent:
                self.next = max(self.next, connection.moved + self.patience())
            if connection.waits_to_send != waited:
                self.poll.modify(fd, select.POLLIN | (0 if waited else select.POLLOUT))
            return None
        self.close(fd)
        if connection.flows:
            answer = answer._replace(rest=Rest(place, connection))
        else:
            place.release(connection)
        return self.judge(place, connection, answer)

    def close(self, fd: int) -> None:
        del self.open[fd]
        self.poll.unregister(fd)

    def result(self, answer: Answer) -> T:
        try:
            return self.request.result(answer)
        except errors.Error:
            raise
        except MALFORMED as error:
            row = OUTCOMES["OUTCOME_UNKNOWN" if self.write else "NO_LEADER"]
            raise error_of(row, row.message(
                "the response is malformed", "check the proxies in front of the nodes")) from error

    def judge(self, place: Place, connection: Connection, answer: Answer) -> Answer | None:
        """Is it the last word? Raises what it says, if so."""
        now = time.monotonic()
        self.answered = place.endpoint, answer.status
        refusal = refusal_in(answer, self.write, place.url)
        if refusal is not None:
            if refusal.meaning.then is Then.PASS_ON:
                place.failed = 0.0
                raise refusal.error
            if refusal.meaning.then is Then.GIVE_UP:
                self.refused(refusal.error)
                return None
            self.note(refusal.meaning, now - connection.begun)
            after = answer.headers.get(b"retry-after", "")
            self.put_off(place, refusal.why, float(after) if after.isdecimal() else 0.0)
            return None
        self.usual.took(now - connection.begun)
        place.failed = 0.0
        for other, slower in self.open.values():
            if slower.begun < connection.begun:
                other.failed = now
        return answer

    def note(self, meaning: Meaning, seconds: float) -> None:
        """A node, asked so long ago, did not do it, or does not know; another one may."""
        if meaning.data is Data.UNKNOWN and self.write:
            self.unknown = True
            return
        self.no_s = max(self.no_s, seconds)
        if meaning.data is Data.UNCHANGED and not is_plain(meaning):
            self.outcome = meaning

    def refused(self, error: errors.Error) -> None:
        """By one of them; if nobody else may have obeyed, that is it."""
        if not (self.unknown or self.open):
            raise error
        self.refusal = error

    def failure(self) -> errors.Error:
        """What it comes to when nobody gave a last word."""
        for place, connection in self.open.values():
            place.failed = self.end
            self.reasons[place] = "no answer"
            self.unknown |= self.write and connection.whole
        for endpoint, _ in self.lookups.values():
            self.reasons[endpoint] = f"no name server says where {endpoint.host} is"
        if self.refusal and not self.unknown:
            return self.refusal
        outcome = OUTCOMES["OUTCOME_UNKNOWN"] if self.unknown else self.outcome
        advice = outcome.in_python or outcome.advice
        if self.reasons and self.copies.count == 0:
            advice = "check that the nodes run, and that these are their HTTP ports"
        reasons = "; ".join(f"{who.url}: {why}" for who, why in self.reasons.items())
        reasons = reasons or f"timeout = {self.timeout} is no time"
        meaning = f"{outcome.data.value}: " if outcome.data.value else ""
        return error_of(outcome, f"{meaning}{reasons}; {advice}")


def is_plain(meaning: Meaning) -> bool:
    """It says no more than that the request reached no leader."""
    kind = meaning.remote or meaning.error
    return kind is not None and issubclass(errors.NotProposedError, kind)
