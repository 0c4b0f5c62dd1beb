"""Processes that run tests side by side must never choose the same port."""

from tests.support.cluster import free_ports, own_ports, port_share


def test_each_process_of_a_campaign_has_its_own_ports(monkeypatch):
    shares = []
    for worker in range(8):
        for name, value in port_share(worker, 8).items():
            monkeypatch.setenv(name, value)
        for xdist_worker in range(2):
            monkeypatch.setenv("PYTEST_XDIST_WORKER", f"gw{xdist_worker}")
            monkeypatch.setenv("PYTEST_XDIST_WORKER_COUNT", "2")
            shares.append(set(own_ports()))
    assert min(map(len, shares)) > 1000
    assert len(set().union(*shares)) == sum(map(len, shares))


def test_free_ports_are_distinct_and_belong_to_this_process():
    ports = free_ports(200)
    assert len(set(ports) & set(own_ports())) == 200
