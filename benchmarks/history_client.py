"""Entry point for the history recorder, which lives in tests/check/history_client.py."""

from tests.check.history_client import main

if __name__ == "__main__":
    main()
