"""Parses URLs, network addresses and member names. The functions in this module never resolve host names."""

from __future__ import annotations

import re
import sys
from collections.abc import Collection
from contextlib import suppress
from ipaddress import ip_address
from urllib.parse import urlsplit

from raftkv.errors import ConfigError

DEFAULT_CLIENT_URL = "http://127.0.0.1:2379"
DEFAULT_PEER_URL = "http://127.0.0.1:2380"
UNIX = "unix://"
UNIX_PATH_BYTES_MAX = 103 if sys.platform == "darwin" else 107
"""Maximum length of a Unix socket's path, in bytes, without the final zero byte (`sun_path` in unix(7))."""
NAME_BYTES_MAX = 255
NAMES = f"allowed is printable text of up to {NAME_BYTES_MAX} bytes, without ',' and '=', and without spaces around it"
"""Description of valid member names for error messages. A valid name can be written in --initial-cluster."""
_IPV4_IN_BRACKETS = re.compile(r"\[(\d+(?:\.\d+){3})\]")
NOT_IN_URLS = re.compile(r"[\x00-\x20\x7f\\^`{|}\ud800-\udfff]")
"""Characters that Go's url.Parse, which etcd uses, rejects in a host name, and surrogates, which UTF-8 cannot encode.
"""
NOT_IN_NAMES = re.compile(r"%(?!25|[89a-f][0-9a-f])", re.IGNORECASE)
"""Percent signs that Go's url.Parse rejects in host names, but accepts in the zone of an IPv6 address."""

_MEMBER_NAME = re.compile(r"(^|,)[^=,]*=")


def is_name(text: str) -> bool:
    """Return whether the text is a valid member name according to `NAMES`."""
    is_printable = text.isprintable() and text == text.strip() and not set(text) & set(",=")
    return is_printable and 0 < len(text.encode()) <= NAME_BYTES_MAX


def without_ipv4_brackets(text: str) -> str:
    """Return `[10.0.0.1]:2380` as `10.0.0.1:2380`. Some deployment tools write such URLs, and Go accepts them."""
    return _IPV4_IN_BRACKETS.sub(r"\1", text)


def check_no_login(text: str, *, flag: str) -> None:
    """Raise ConfigError if a URL has a user name or a password, before an error or log line can quote the URL."""
    if "@" in text:
        raise ConfigError(f"{flag}: a user name or password is not allowed in an address; expected http://host:port")


def parse_url(text: str, *, flag: str, allows_port_0: bool = False) -> str:
    """Check a URL from a command-line flag, and return the URL in the form `http://host:port` or `https://host:port`.

    Flags that begin with `--listen-` also accept a Unix socket, such as `unix:///path`, and port 0, which stands for
    any free port.

    Raises:
        ConfigError: the text is not a URL with a host and a port.
    """
    check_no_login(text, flag=flag)
    text = text.strip()
    is_listened = flag.startswith("--listen-")
    if is_unix(text) and is_listened:
        return _checked_unix(text, flag=flag)
    form = "http://host:port or https://host:port"
    try:
        parts = urlsplit(without_ipv4_brackets(text))
        port = parts.port
    except ValueError as error:
        raise ConfigError(f"{flag}: {text!r} is not a URL ({error}); expected {form}") from None
    extras = parts.path.strip("/") or parts.query or parts.fragment
    is_unreadable = NOT_IN_URLS.search(text) or ("[" not in text and NOT_IN_NAMES.search(text))
    if parts.scheme not in ("http", "https") or not parts.hostname or port is None or extras or is_unreadable:
        raise ConfigError(f"{flag}: {text!r} is not of the form {form}")
    if "*" in parts.hostname:
        raise ConfigError(f"{flag}: {text!r}: to listen on all addresses, use the host 0.0.0.0 or [::]")
    if port == 0 and not (is_listened or allows_port_0):
        raise ConfigError(f"{flag}: {text!r}: a port from 1 to 65535 is needed, so that others can connect")
    return url_of(parts.scheme, parts.hostname, port)


def is_unix(url: str) -> bool:
    """Return whether a URL names a Unix socket."""
    return url.startswith(UNIX)


def _checked_unix(url: str, *, flag: str) -> str:
    path = address_of(url)
    if not path.startswith("/") or path.endswith("/") or len(path.encode()) > UNIX_PATH_BYTES_MAX:
        raise ConfigError(
            f"{flag}: {url!r} is not the absolute path of a socket; expected unix:///path, with a path of at most "
            f"{UNIX_PATH_BYTES_MAX} bytes"
        )
    return url


def url_of(scheme: str, host: str, port: int) -> str:
    """Build a normalized URL."""
    return f"{scheme}://[{host}]:{port}" if ":" in host else f"{scheme}://{host}:{port}"


def is_url(text: str) -> bool:
    """Return whether the text is a URL in the normalized form that `parse_url` returns."""
    try:
        return parse_url(text, flag="URL") == text
    except ConfigError:
        return False


def are_urls(texts: Collection[str]) -> bool:
    """Return whether the collection is not empty, and contains only URLs in the form that `parse_url` returns."""
    return bool(texts) and all(map(is_url, texts))


def parse_urls(text: str, *, flag: str, allows_port_0: bool = False) -> tuple[str, ...]:
    """Check a comma-separated list of URLs. Raises ConfigError if it is empty, or if `parse_url` rejects one."""
    check_no_login(text, flag=flag)
    urls = tuple(parse_url(part, flag=flag, allows_port_0=allows_port_0) for part in text.split(",") if part.strip())
    if not urls:
        raise ConfigError(f"{flag}: no URL given; expected http://host:port[,http://host:port...]")
    return urls


def parse_initial_cluster(
    text: str, *, is_existing: bool = False, allows_port_0: bool = False
) -> dict[str, tuple[str, ...]]:
    """Parse a member list such as `n1=http://host:2380,n2=http://host:2380`. As in etcd, a member with several URLs
    appears once for each URL.

    `member add` prints no name for members that have not started yet. With `is_existing`, their address is their name.

    Raises:
        ConfigError: an item is not NAME=URL, a name is not allowed, or two members share a URL.
    """
    check_no_login(_MEMBER_NAME.sub(",", text), flag="--initial-cluster")
    members: dict[str, list[str]] = {}
    owner_of_url: dict[str, str] = {}
    for item in filter(None, (part.strip() for part in text.split(","))):
        name, equals, url = item.partition("=")
        if is_existing and equals and not name:
            name = address_of(parse_url(url, flag="--initial-cluster"))
        if not equals or not name:
            raise ConfigError(f"--initial-cluster: {item!r} is not of the form NAME=http://host:port")
        if not is_name(name):
            raise ConfigError(f"--initial-cluster: {name!r} is not a member's name; {NAMES}")
        url = parse_url(url, flag="--initial-cluster", allows_port_0=allows_port_0)
        if url in owner_of_url:
            raise ConfigError(f"--initial-cluster: {name} and {owner_of_url[url]} share the URL {url}")
        owner_of_url[url] = name
        members.setdefault(name, []).append(url)
    if not members:
        raise ConfigError("--initial-cluster: no member given; expected NAME=http://host:port[,...]")
    return {name: tuple(urls) for name, urls in members.items()}


def address_of(url: str) -> str:
    """Return the `host:port` of a checked URL, without its scheme."""
    return url.partition("://")[2]


def dial_address(url: str) -> str:
    """Return the address that a client dials for this URL: `host:port`, or `https://host:port` with TLS."""
    return url if is_tls(url) else address_of(url)


def host_of(url: str) -> str:
    """Return the host of a checked URL, without the brackets of an IPv6 address."""
    return address_of(url).rpartition(":")[0].removeprefix("[").removesuffix("]")


def port_of(url: str) -> int:
    """Return the port of a checked URL."""
    return int(address_of(url).rpartition(":")[2])


def has_port_0(url: str) -> bool:
    """Return whether a checked URL leaves the choice of its port to the kernel."""
    return not is_unix(url) and port_of(url) == 0


def with_port(url: str, port: int) -> str:
    """Return a checked URL with its port replaced by `port`."""
    return f"{url.rpartition(':')[0]}:{port}"


def has_wildcard(url: str) -> bool:
    """Return whether the URL has a wildcard address such as 0.0.0.0, to which other hosts cannot connect."""
    with suppress(ValueError):
        return ip_address(host_of(url)).is_unspecified
    return False


def is_loopback(host: str) -> bool:
    """Return whether the host is `localhost` or a loopback address, which only processes on the same host can reach."""
    with suppress(ValueError):
        return ip_address(host).is_loopback
    return host == "localhost"


def with_host(url: str, host: str) -> str:
    """Return a checked URL with its host replaced by `host`."""
    return url_of(url.partition("://")[0], host, port_of(url))


def peer_name(address: tuple[str, int, *tuple[int, ...]]) -> str:
    """Return the remote address as `host:port`, without the `::ffff:` that a dual-stack socket puts before IPv4."""
    host, port = address[:2]
    host = host.removeprefix("::ffff:") if "." in host else host
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_tls(url: str) -> bool:
    """Return whether a checked URL uses TLS."""
    return url.startswith("https://")


def with_tls(url: str) -> str:
    """Return a URL with https:// instead of http://."""
    return f"https://{address_of(url)}" if is_plain(url) else url


def is_plain(url: str) -> bool:
    """Return whether a checked URL is a TCP port without TLS."""
    return url.startswith("http://")
