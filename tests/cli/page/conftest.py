from tests.secret.conftest import running, site, without_settings

__all__ = ["running", "site", "without_settings"]
