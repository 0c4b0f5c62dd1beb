"""APScheduler's tests of job stores. See ../upstream.py."""

import inspect
import os

import pytest

from dengine.contrib.apscheduler import DengineJobStore
from tests import test_jobstores  # APScheduler's package, which comes first on the path
from tests.conftest import create_job, job_defaults, timezone  # noqa: F401

create_add_job = test_jobstores.create_add_job
globals().update(
    {
        name: test
        for name, test in vars(test_jobstores).items()
        if name.startswith("test_")
        and {"jobstore", "persistent_jobstore"} & set(inspect.signature(test).parameters)
    }
)


@pytest.fixture
def jobstore():
    store = DengineJobStore(os.environ["SUITE_URL"])
    store.start(None, "dengine")
    store.remove_all_jobs()
    return store


@pytest.fixture
def persistent_jobstore(jobstore):
    return jobstore
