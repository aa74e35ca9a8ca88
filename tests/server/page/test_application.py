"""The application on the page: folders, the search, editing, queues, locks and schedules, and the user's permissions.

The page is the web interface that every node serves at `/`. docs/glossary.md explains *namespace*.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import raftkv
from raftkv.client.coordination.signatures import this_process
from raftkv.client.scheduling.periods import RunState
from raftkv.client.scheduling.registry import PREFIX, Registration
from raftkv.pb.key_ranges import prefix_end
from tests.needs import needs
from tests.server.gateway.http import Http, b64
from tests.server.page.browser import Browser
from tests.server.page.test_login import BOB, ROOT, enable_auth
from tests.server.process import servers_in
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long
in_browser = needs("chromium", "chromedriver")
ENTER = "\ue007"
MARKUP = "<img id=owned src=x>"


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[raftkv.Client]:
    with (
        servers_in(tmp_path_factory.mktemp("application")) as servers,
        raftkv.connect(servers.start().ready().endpoint, timeout=WAIT_S) as client,
    ):
        yield client


@pytest.fixture
def page(kv: raftkv.Client, browser: Browser) -> Browser:
    browser.go(f"http://{kv.endpoints[0]}/")
    browser.see("#count", "key")
    return browser


def fail_job(kv: raftkv.Client, queue: str, job_id: str) -> None:
    jobs = kv.queue(queue, attempts=1)
    jobs.put(MARKUP, id=job_id)
    with jobs.get(timeout=WAIT_S):
        raise ConnectionError(MARKUP)


def add_schedule(kv: raftkv.Client, name: str) -> None:
    kv.put(PREFIX + name, bytes(Registration(function="app.job", period="1h")))
    kv.put(name, bytes(RunState(7200, 5, True, 1, succeeded_at=3600, failing_since=7200)))


def edit(page: Browser, key: str) -> None:
    page.type(f"/{key}{ENTER}")
    page.click("#keys li button", key)
    page.click("#edit")


@in_browser
def test_the_page_shows_keys_as_folders_and_searches_them(kv: raftkv.Client, page: Browser) -> None:
    kv.put_many({f"shop/cache/{number:03}": "" for number in range(150)} | {"shop/db/Host": "a", "shop/mode\n ": "b"})

    page.click("#keys form button", "Show")
    page.click("#keys li button", "shop/")
    page.see("#count", "152 keys")
    assert [text.split() for text in page.texts("#keys li")] == [
        ["cache/", "150", "keys"],
        ["db/", "1", "key"],
        [r"mode\x0a\x20"],
    ]
    page.click("#keys li button", "cache/")
    page.click("#more")
    page.wait(lambda: page.texts("#keys li") == [f"{number:03}" for number in range(150)], "both pages")
    page.click("#path button", "shop/")
    page.type(f"/host{ENTER}")
    page.see("#count", "1 of 152 keys")
    assert page.texts("#keys li") == ["db/Host"]


@in_browser
def test_an_edit_keeps_the_lease_the_bom_and_the_line_ends(kv: raftkv.Client, page: Browser) -> None:
    kv.put("edited", "\ufeffa=1\r\n", ttl=600)
    (before,) = kv.range(prefix="edited")

    edit(page, "edited")
    page.type(f"b=2{ENTER}")
    page.click("#save")

    page.see("#key [role=status]", "Saved")
    assert [(one.text, one.lease) for one in kv.range(prefix="edited")] == [("\ufeffa=1\r\nb=2\r\n", before.lease)]


@in_browser
def test_a_concurrent_change_is_reported_and_overwritten_only_on_request(kv: raftkv.Client, page: Browser) -> None:
    kv.put("contended", "first")
    edit(page, "contended")
    page.type(" mine")
    kv.put("contended", "theirs")

    page.click("#save")

    page.see("#question", r"(?s)has changed in the meantime.*- theirs\n\+ first mine")
    assert [one.text for one in kv.range(prefix="contended")] == ["theirs"]
    page.answer(yes=True)
    page.see("#key [role=status]", "Saved")
    assert [one.text for one in kv.range(prefix="contended")] == ["first mine"]


@in_browser
def test_a_new_key_does_not_replace_an_existing_one(kv: raftkv.Client, page: Browser) -> None:
    kv.put("new", b"\xff")
    page.click("#create")
    page.type("new\ue004text")

    page.click("#save")
    page.answer(yes=False)
    page.see("#editor [role=alert]", "exists already")
    page.click("#editor input")
    page.type("er")
    page.click("#save")

    page.see("#key [role=status]", "Saved")
    assert [one.value for one in kv.range(prefix="new")] == [b"\xff", b"text"]
    page.click("#keys li button[title=new]")
    page.see("#key .value", "xff")
    assert page.texts("#edit") == []


@in_browser
def test_the_page_shows_the_application_as_text_on_a_phone_and_retries_a_job(kv: raftkv.Client, page: Browser) -> None:
    name = MARKUP + "x" * 100
    fail_job(kv, f"queue{name}", name)
    add_schedule(kv, f"schedule{name}")
    page.resize(390, 2000)
    page.console_errors()

    with kv.lock(f"lock{name}"), kv.lease(600) as lease:
        kv.put(f"lock{name}/{lease.id:x}", "", lease=lease)
        page.click("nav a", "Queues")
        page.click("#queues td button", "1")
        page.see("#failed summary", f"ConnectionError.'{MARKUP}")
        page.see("#locks tbody tr", rf"(?s)lock{name}.*{this_process()} for .*1\. lease {lease.id:x}")
        page.see(
            "#schedules tbody tr",
            rf"(?s)schedule{name}.*given up, [\d,]+ days( \d+ hours?)? overdue.*(1970-01-01|1969-12-31)",
        )
        page.see("#schedules td", r"\d\d:\d\d:\d\d [A-Z]")
    width = page.run("return document.documentElement.scrollWidth")
    injected = page.run("return document.querySelectorAll('#owned').length")
    # A click could miss the button, because the rows of the lock and of its leases are about to disappear.
    page.run("document.querySelector('#failed li button').focus()")
    page.hit("Enter")
    page.see("#retried", "is back in its queue")

    page.resize(1280, 900)
    assert kv.queue(f"queue{name}").counts() == {"waiting": 1, "running": 0, "delayed": 0, "failed": 0}
    assert (width <= 390, injected, page.console_errors()) == (True, 0, [])


@in_browser
def test_failed_jobs_show_at_the_top_newest_first_and_are_all_retried(kv, browser):
    kv.put_many({f"flood/failed/{number:016x}-00000000": "" for number in range(120)})
    fail_job(kv, "flood", "!latest")
    browser.go(f"http://{kv.endpoints[0]}/")

    browser.click("#attention a", "121 failed jobs in flood")
    browser.click("#queues td button", "121")
    browser.see("#failed", "newest 50 of 121")
    assert browser.texts("#failed li b")[0] == "!latest"
    browser.click("#retry-all")
    assert browser.answer(yes=True).startswith("Retry all 121 failed jobs of flood?")

    browser.see("#retried", r"Retried 121 jobs of flood\.$")
    assert kv.queue("flood").counts() == {"waiting": 121, "running": 0, "delayed": 0, "failed": 0}
    browser.wait(lambda: not browser.texts("#attention"), "no failed jobs at the top")


def test_a_search_ignores_the_case_of_all_letters(kv):
    kv.put_many({"season/Été": "", "season/ete": "", b"season/\xff": ""})

    answer = Http(f"http://{kv.endpoints[0]}").post("/page/search", {"name": b64(b"season/"), "text": "été"}).json

    assert [one["name"] for one in answer["entries"]] == [b64("season/Été".encode())]


@pytest.mark.parametrize(("value", "shown"), [("a" + "é" * 600, "a" + "é" * 499), ("é" * 500, "é" * 500)], ids=len)
def test_the_value_of_a_failed_job_is_cut_between_characters(kv, value, shown):
    kv.queue("long").put(value)
    kv.queue("long").get(timeout=WAIT_S).fail("no", retry=False)

    (row,) = Http(f"http://{kv.endpoints[0]}").post("/page/failed", {"name": b64(b"long")}).json["rows"]

    kv.delete(prefix="long/")
    assert (row["value"], row["value_bytes"]) == (b64(shown.encode()), len(value.encode()))


def test_retrying_all_leaves_the_jobs_that_fail_meanwhile_also_after_a_compaction(kv):
    fail_job(kv, "again", "a")
    question = {"name": b64(b"again"), "revision": kv.put("other", "").revision}
    fail_job(kv, "again", "b")
    kv.compact(kv.put("other", "").revision)

    answer = Http(f"http://{kv.endpoints[0]}").post("/page/retry-all", question).json

    assert (answer["retried"], answer["after"]) == (1, None)
    assert [job.id for job in kv.queue("again").jobs("failed")] == ["b"]


@pytest.mark.parametrize(("text", "count"), [("find/db/mode", 1), ("DB/mo", 1), ("mode", 1), ("find", 0)])
def test_a_search_may_begin_in_the_name_of_its_folder(kv, text, count):
    kv.put_many({"find/db/mode": "", "find/db/host": ""})

    answer = Http(f"http://{kv.endpoints[0]}").post("/page/search", {"name": b64(b"find/db/"), "text": text}).json

    assert len(answer["entries"]) == count


@pytest.mark.parametrize(
    "body", ["", "[]", '{"name": "?"}', '{"text": 1}', '{"text": "\\ud800"}', '{"revision": 1e99}', '{"count": "a"}']
)
def test_an_invalid_question_is_refused_with_the_expected_form(kv: raftkv.Client, body: str) -> None:
    answer = Http(f"http://{kv.endpoints[0]}").post("/page/search", body.encode())

    assert (answer.status, answer.json["message"].partition(":")[0]) == (400, "invalid request; expected")


def test_a_search_continues_after_its_last_result_and_reads_an_earlier_revision(kv: raftkv.Client) -> None:
    keys = [f"many/{number:04}" for number in range(2500)]
    kv.put_many(dict.fromkeys(keys, ""))
    question = {"name": b64(b"many/"), "text": "7", "revision": kv.delete(prefix="many/").revision - 1, "after": ""}
    http, found = Http(f"http://{kv.endpoints[0]}"), []

    while question["after"] is not None:
        answer = http.post("/page/search", question).json
        found += [base64.b64decode(one["name"]).decode() for one in answer["entries"]]
        question["after"] = answer["after"]

    assert found == [key for key in keys if "7" in key]


def test_the_page_finds_the_queues_schedules_and_leaders_of_a_namespace(kv: raftkv.Client) -> None:
    http = Http(f"http://{kv.endpoints[0]}")

    def row(what: str, name: str) -> Any:
        return next((row for row in http.post(f"/page/{what}", {}).json["rows"] or () if row["name"] == name), {})

    with raftkv.connect(kv.endpoints, namespace="tenant/", timeout=WAIT_S) as tenant, tenant.leading("master"):
        tenant.queue("mails").put("hello")
        add_schedule(tenant, "report")

        wait_for(lambda: row("queues", "tenant/mails"))
        wait_for(lambda: row("schedules", "tenant/report").get("function") == "app.job")
        wait_for(
            lambda: [one["process"] for one in row("locks", "tenant/master").get("holders", ())] == [this_process()]
        )
        tenant.delete(prefix="mails/")
        tenant.delete(prefix=PREFIX)


def test_a_user_sees_and_changes_only_what_its_roles_allow(tmp_path: Path) -> None:
    with servers_in(tmp_path) as servers:
        endpoint = servers.start().ready().endpoint
        http = Http(f"http://{endpoint}")
        with raftkv.connect(endpoint, timeout=WAIT_S) as kv:
            for owner in ("bob", "secret"):
                fail_job(kv, f"{owner}/mails", "job")
                add_schedule(kv, f"{owner}/report")
                lease = int(http.post("/v3/lease/grant", {"TTL": 600}).json["ID"])
                kv.put(f"{owner}/lock/{lease:x}", "", lease=lease)
        readable = {"permType": "READ", "key": b64(b"bob/"), "range_end": b64(prefix_end(b"bob/"))}
        http.post("/v3/auth/role/add", {"name": "raftkv-monitor"})
        http.post("/v3/auth/role/grant", {"name": "raftkv-monitor", "perm": readable})
        enable_auth(http)
        root = {"Authorization": http.post("/v3/auth/authenticate", ROOT).json["token"]}
        http.post("/v3/auth/user/grant", {"user": "bob", "role": "raftkv-monitor"}, root)
        bob = {"Authorization": http.post("/v3/auth/authenticate", BOB).json["token"]}

        def ask(what: str, name: bytes = b"") -> Any:
            return http.post(f"/page/{what}", {"name": b64(name), "text": "job"}, bob)

        for what, name in (("queues", "bob/mails"), ("schedules", "bob/report"), ("locks", "bob/lock")):
            wait_for(lambda what=what: http.post(f"/page/{what}", {}, bob).json["rows"])
            assert [row["name"] for row in http.post(f"/page/{what}", {}, bob).json["rows"]] == [name]
            hidden = http.post(f"/page/{what}", {"text": "secret"}, bob).json
            assert (hidden["rows"], hidden["is_cut"]) == ([], False)
            assert http.post(f"/page/{what}", {}).status == 401
        for what in ("folder", "search", "failed"):
            assert [ask(what, name).status for name in (b"bob/mails", b"secret/mails", b"")] == [200, 403, 403]
        assert [ask(what, b"bob/mails").status for what in ("retry", "retry-all")] == [403, 403]
        (row,) = ask("failed", b"bob/mails").json["rows"]
        job = {"name": b64(b"bob/mails"), "text": "job", "revision": row["mod_revision"]}
        assert http.post("/page/delete-failed", job, bob).status == 403
        assert "ConnectionError" in json.dumps(ask("failed", b"bob/mails").json)
