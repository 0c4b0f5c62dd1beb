import pytest


@pytest.fixture
def quick_renewals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Renew a lease of 60 s every 0.3 s. A short TTL instead could run out on a busy machine."""
    for name in ("leases.RENEW_FRACTION", "leases.BATCH_FRACTION", "async_leases.RENEW_FRACTION"):
        monkeypatch.setattr(f"dengine._recipes.{name}", 0.005)
