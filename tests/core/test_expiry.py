"""Key expiry: the effect of log entries on leases and their keys."""

import random

from tests.sim.expiry import Expiry
from tests.sim.leases import FIRST_OWN


class Model:
    """Reference model. Maps each lease to [TTL, deadline, single-key flag], and keys to leases."""

    def __init__(self) -> None:
        self.leases: dict[int, list[int]] = {}
        self.keys: dict[bytes, int] = {}
        self.now = self.revision = self.created = 0

    def keys_of(self, lease: int) -> list[bytes]:
        return [key for key, owner in self.keys.items() if owner == lease]

    def new(self, ttl: int, id: int = 0, single: int = 0) -> int:
        if id == 0:
            id = FIRST_OWN + self.created
            self.created += 1
        self.leases[id] = [ttl, self.now + ttl, single]
        return id

    def detach(self, key: bytes, to: int) -> None:
        lease = self.keys.pop(key, 0)
        if lease and lease != to and self.leases[lease][2]:
            del self.leases[lease]

    def put(self, key: bytes, lease: int, ttl: int) -> None:
        lease = self.new(ttl, single=1) if ttl else lease
        self.detach(key, lease)
        self.keys[key] = lease
        self.revision += 1

    def end(self, lease: int) -> None:
        keys = self.keys_of(lease)
        self.revision += bool(keys)
        for key in keys:
            del self.keys[key]
        self.leases.pop(lease, None)

    def expire(self) -> None:
        due = sorted(
            (deadline, id) for id, (_, deadline, _) in self.leases.items() if deadline <= self.now
        )
        for _, id in due:
            self.end(id)


def test_random_histories_match_the_model() -> None:
    for seed in range(150):
        rng = random.Random(seed)
        machine, model = Expiry(), Model()
        keys = [b"key%d" % i for i in range(rng.choice([3, 12]))]
        for _ in range(150):
            key = rng.choice(keys)
            ids = [*model.leases, 5]
            match rng.randrange(8):
                case 0 | 1:
                    ttl = rng.choice([0, 1, 40, 300])
                    machine.put(key, 0, ttl)
                    model.put(key, 0, ttl)
                case 2 | 3:
                    lease = rng.choice(ids)
                    if machine.takes(lease) or model.keys.get(key) == lease:
                        machine.put(key, lease)
                        model.put(key, lease, 0)
                case 4:
                    exists = key in model.keys
                    assert machine.delete(key) == exists
                    model.detach(key, 0)
                    model.revision += exists
                case 5:
                    model.now += rng.randrange(60)
                    id = rng.choice([0, 0, 5, 6])
                    machine.grant(200, model.now, id)
                    if id not in model.leases:
                        model.new(200, id)
                case 6:
                    lease = rng.choice(ids)
                    machine.revoke(lease)
                    model.end(lease)
                case 7:
                    model.now += rng.randrange(200)
                    renewed = rng.sample(ids, rng.randrange(len(ids) + 1))
                    machine.tick(model.now, renewed)
                    for id in {*renewed} & {*model.leases}:
                        model.leases[id][1] = model.now + model.leases[id][0]
                    model.expire()
            assert machine.keys() == model.keys
            assert machine.revision == model.revision
            assert machine.now == model.now
            assert machine.table().check() == {
                id: (ttl, deadline, len(model.keys_of(id)))
                for id, (ttl, deadline, _) in model.leases.items()
            }


def test_keys_expired_per_entry_are_limited() -> None:
    """Each lease still expires atomically, at its own revision."""
    machine = Expiry()
    for id in (1, 2, 3):
        machine.grant(10 + id, 0, id)
        for i in range(6000):
            machine.put(b"%d/%d" % (id, i), id)
    for i in range(100):
        machine.put(b"%d" % i, 0, 5)
    before = machine.revision
    assert machine.tick(1000) == 100 + 6000 + 1
    assert {*machine.keys().values()} == {2, 3}
    assert machine.revision == before + 101
    assert machine.tick(1000) == machine.tick(1000) == 6000 + 1
    assert machine.keys() == {}
    assert machine.revision == before + 103
    assert machine.tick(1000) == 1


def test_leases_without_keys_count_towards_the_limit() -> None:
    machine = Expiry()
    for _ in range(10_100):
        machine.grant(1, 0)
    machine.tick(5)
    assert len(machine.table().check()) == 100
    assert machine.revision == 0
