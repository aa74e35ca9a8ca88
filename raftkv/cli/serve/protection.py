"""Stops the start of a node if a setting asks for protection, such as TLS, that the node would not give.

etcd only warns in these cases, or says nothing, and then serves anybody.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from difflib import get_close_matches
from typing import Final

from raftkv.cli.serve.etcd_flags import FALSE, TRUE, Given
from raftkv.config import ServerConfig
from raftkv.config.serve_flags import CLIENT_TLS, PEER_TLS
from raftkv.errors import ConfigError
from raftkv.net.addresses import is_plain, is_tls
from raftkv.net.secret import PREFIX as SECRET_PREFIX
from raftkv.net.tls_config import TlsConfig

_TLS_FIELDS: Final = ("client_cert_auth", "trusted_ca_file", "cert_file", "auto_tls")
_CHECKING_FIELDS: Final = ("client_crl_file", "client_cert_allowed_hostname", "allowed_cn")
PROTECTING: Final[Mapping[str, frozenset[str]]] = {
    **{row.name: FALSE for row in (*CLIENT_TLS, *PEER_TLS) if row.field in (*_TLS_FIELDS, *_CHECKING_FIELDS)},
    "--secret-file": frozenset(),
    "--audit-log": frozenset(),
    "--host-whitelist": frozenset({"*"}),
    "--enable-grpc-gateway": TRUE,
}
"""The flags that ask for protection, each with the values that do not."""
_OTHER_NAMES: Final = {
    **dict.fromkeys(("--ca-file", "--client-ca-file", "--trusted-ca"), "--trusted-ca-file"),
    **dict.fromkeys(("--peer-ca-file", "--peer-trusted-ca"), "--peer-trusted-ca-file"),
}
"""Names in etcd up to 3.3, in the API server of Kubernetes, and likely guesses."""
TYPO_SIMILARITY: Final = 0.9
"""About one wrong letter in ten. Variables of etcd's clients, such as `ETCD_CA_CERT_FILE`, differ by more."""


def check_tls(config: ServerConfig) -> None:
    """Raise a ConfigError if no URL uses the TLS flags. An http:// URL beside an https:// one lets clients migrate."""
    tls, urls = config.tls, config.listen_client_urls + config.listen_client_http_urls
    is_only_for_monitors = any(map(is_tls, config.listen_metrics_urls)) and not tls.wants_client_certificates
    if not is_only_for_monitors:
        _check_port(tls, urls, "--listen-client-urls")
    _check_port(config.peer_tls, config.listen_peer_urls, "--listen-peer-urls")
    # The tie-breaker is an external record that lets half of the voters continue.
    if is_plain(config.tie_breaker) and (config.tie_breaker_trusted_ca_file or config.tie_breaker_cert_file):
        raise ConfigError("--tie-breaker: has http://, so its certificates would not be used; allowed: https://")


def _check_port(tls: TlsConfig, urls: Sequence[str], urls_flag: str) -> None:
    asking = next((tls.flag(field) for field in _TLS_FIELDS if getattr(tls, field)), "")
    plain = next(filter(is_plain, urls), "")
    if asking and plain and not any(map(is_tls, urls)):
        raise ConfigError(f"{asking}: would not protect {plain}; allowed: an https:// URL in {urls_flag}")


def refuse_bitnami_login(environment: Mapping[str, str]) -> None:
    """Raise a ConfigError for the variables with which Bitnami's image of etcd turns authentication on."""
    names = (f"{prefix}_ROOT_PASSWORD{suffix}" for prefix in ("ETCD", "RAFTKV") for suffix in ("", "_FILE"))
    asking = [name for name in names if environment.get(name)]
    if environment.get("ALLOW_NONE_AUTHENTICATION", "").lower() in FALSE:
        asking.append("ALLOW_NONE_AUTHENTICATION")
    if asking:
        raise ConfigError(
            f"${asking[0]}: does not turn authentication on; remove it, and use --secret-file, or run raftkv user add root and raftkv auth enable"
        )


def refuse_misspelt(unknown: Given, used: Iterable[Given]) -> None:
    """Raise a ConfigError if an unknown variable or key stands for a protecting flag that is not among the used ones.

    The name of `unknown` has the form of a flag.
    """
    if SECRET_PREFIX in unknown.value:
        raise ConfigError(f"{unknown.where} is unknown, but has a secret; allowed: $RAFTKV_SECRET, or --secret-file")
    name = _OTHER_NAMES.get(unknown.name, unknown.name)
    near = get_close_matches(name, PROTECTING, n=1, cutoff=TYPO_SIMILARITY)
    if lost := first_lost([Given(flag, unknown.value) for flag in near], used):
        raise ConfigError(f"{unknown.where} is unknown, and would protect nothing; did you mean {lost.name}?")


def first_lost(ignored: Iterable[Given], used: Iterable[Given]) -> Given | None:
    """Return an ignored setting that asks for a protection for which none of the used flags asks."""
    kept = {one.name for one in used if _asks(one)}
    return next((one for one in ignored if _asks(one) and one.name not in kept), None)


def _asks(one: Given) -> bool:
    return one.name in PROTECTING and bool(one.value) and one.value.lower() not in PROTECTING[one.name]
