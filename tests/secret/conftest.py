import os
from contextlib import closing

import pytest

from tests.secret.members import Site


@pytest.fixture(autouse=True)
def without_settings(monkeypatch):
    for name in [name for name in os.environ if name.startswith(("RAFTKV_", "ETCD_", "ETCDCTL_"))]:
        monkeypatch.delenv(name)


@pytest.fixture
def site(tmp_path):
    with closing(Site(tmp_path)) as created:
        yield created


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    """One member with a secret, for all tests of a file."""
    with closing(Site(tmp_path_factory.mktemp("site"))) as created:
        created.add()
        created.start_all(created.with_secret)
        yield created
