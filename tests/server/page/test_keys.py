"""Keys on the page: their addresses, drafts, JSON, changes by others, deletion, and the keyboard.

The page is the web interface that every node serves at `/`.
"""

from __future__ import annotations

import pytest

import raftkv
from tests.needs import needs
from tests.server.process import servers_in
from tests.support import WAIT_S

pytestmark = [pytest.mark.long, needs("chromium", "chromedriver")]
TAB, ENTER, ESCAPE = "\ue004", "\ue007", "\ue00c"
ASKS_BEFORE_LEAVING = "return !dispatchEvent(new Event('beforeunload', {cancelable: true}))"
IS_VALUE_IN_VIEW = "return document.querySelector('#key .value').getBoundingClientRect().bottom <= innerHeight + 1"


@pytest.fixture(scope="module")
def kv(tmp_path_factory):
    with (
        servers_in(tmp_path_factory.mktemp("keys")) as servers,
        raftkv.connect(servers.start().ready().endpoint, timeout=WAIT_S) as client,
    ):
        yield client


@pytest.fixture
def visit(kv, browser):
    def visit(query):
        browser.go("about:blank")
        browser.go(f"http://{kv.endpoints[0]}/#keys?{query}")

    browser.reset()
    yield visit
    browser.resize(1280, 900)
    assert browser.console_errors() == []


def draft(browser):
    return browser.run("return document.querySelector('#editor textarea').value")


def test_folders_and_keys_have_addresses_and_back_returns(kv, browser, visit):
    kv.put(b"way/to/a&b=%41 \xff#", "found")
    visit("folder=way/")
    browser.click("#keys li button", "to/")
    browser.click("#keys li button", "a&b")
    browser.click("nav a", "Locks")
    assert browser.url.endswith("#locks?key=way/to/a%26b%3D%2541%20%FF%23")

    browser.run("history.go(-3)")
    browser.see("#keys li", "to/")
    assert browser.texts("#key") == []

    visit("key=way/to/a%26b%3D%2541%20%FF%23")
    browser.see("#key .value", "found")
    browser.see("#keys li [aria-current]", "a&b")


def test_no_draft_is_lost_without_a_question(kv, browser, visit):
    kv.put_many({"draft/a": "1", "draft/b": "2"})
    visit("folder=draft/")
    browser.click("#keys li button", "a")
    browser.click("#edit")
    assert not browser.run(ASKS_BEFORE_LEAVING)
    browser.type("0")

    for selector, text in (("#keys li button", "b"), ("#editor button", "Cancel"), ("#create", "")):
        browser.click(selector, text)
        assert "Discard" in browser.answer(yes=False)
    browser.run("setTimeout(() => history.back(), 200)")
    browser.answer(yes=False)
    browser.click("#path button", "all keys")

    assert (draft(browser), browser.run(ASKS_BEFORE_LEAVING)) == ("10", True)
    assert browser.url.endswith("key=draft/a")
    browser.click("#editor button", "Cancel")
    browser.answer(yes=True)
    browser.see("#key .value", "^1$")


def test_json_is_indented_only_for_display_and_checked_before_a_save(kv, browser, visit):
    stored = '{"id":12345678901234567890,"a":[1.10,{ }],"a":"x, {\\"y\\": "}'
    kv.put("json", stored)
    visit("key=json")
    assert browser.see("#key .value", "id").splitlines() == [
        *(
            "{",
            '  "id": 12345678901234567890,',
            '  "a": [',
            "    1.10,",
            "    {}",
            "  ],",
            '  "a": "x, {\\"y\\": "',
            "}",
        )
    ]
    browser.click("#edit")
    browser.click("#save")
    browser.see("#key [role=status]", "Saved")
    assert kv.get("json").text == stored

    browser.click("#edit")
    browser.type(",")
    browser.click("#save")
    assert "the value was JSON" in browser.question()
    assert kv.get("json").text == stored
    browser.answer(yes=True)
    browser.see("#key [role=status]", "Saved")

    browser.click("#edit")
    browser.type(",")
    browser.click("#save")  # The value is no longer JSON, so there is no warning.
    browser.wait(lambda: kv.get("json").text == stored + ",,", "the second edit")


def test_an_open_key_follows_changes_and_shows_its_remaining_time(kv, browser, visit):
    kv.put("live", "old")
    visit("key=live")
    browser.see("#key .value", "old")

    kv.put("live", "new", ttl=5400)
    browser.see("#key", "(?s)expires in 1 hour \\d+ minutes.*new")
    kv.delete("live")
    browser.see("#key", "has been deleted")


def test_a_key_is_deleted_after_a_confirmation_and_can_be_restored(kv, browser, visit):
    kv.put("doomed/a", "1")
    visit("key=doomed/a")
    browser.click("#delete")
    assert "Delete doomed/a?" in browser.answer(yes=False)

    browser.click("#delete")
    kv.put("doomed/a", "2")
    browser.answer(yes=True)
    browser.see("#question", "Not deleted")
    browser.answer(yes=False)
    browser.see("#key", "Not deleted: the key has changed")
    browser.click("#delete")
    browser.answer(yes=True)
    browser.see("#count", "no keys")
    assert kv.get("doomed/a") is None

    browser.click("#restore")
    browser.see("#count", "1 key")
    assert kv.get("doomed/a").text == "2"


def test_on_a_phone_an_opened_key_is_in_view_and_one_tab_from_edit(kv, browser, visit):
    kv.put_many({f"many/{number:03}": "value" for number in range(100)})
    browser.resize(390, 600)
    visit("folder=many/")
    browser.click("#keys li button", "000")

    browser.see("#key .value", "value")
    browser.wait(lambda: browser.run(IS_VALUE_IN_VIEW), "the value on the screen")
    browser.type(ESCAPE + TAB + ENTER)
    browser.see("#key", "(?s)many/001.*value")
    browser.type(f"{TAB}{ENTER}s{TAB}{ENTER}")

    browser.see("#key [role=status]", "Saved")
    assert kv.get("many/001").text == "values"


def test_an_opened_key_stays_in_view_if_a_finding_appears_above_it_at_that_moment(kv, browser, visit):
    kv.put_many({f"many/{number:03}": "value" for number in range(100)})
    browser.resize(390, 600)
    visit("folder=many/")
    browser.see("#contact", "served by")
    browser.run("""
        const grow = () => document.querySelector("#members").style.paddingTop = "300px";
        addEventListener("click", () => addEventListener("scroll", grow, { once: true }))""")
    browser.click("#keys li button", "000")

    browser.see("#key .value", "value")
    browser.wait(lambda: browser.run("return document.querySelector('#members').style.paddingTop"), "a longer page")
    browser.wait(lambda: browser.run(IS_VALUE_IN_VIEW), "the value on the screen")


def test_line_ends_and_joiners_are_text_unless_they_could_mislead(kv, browser, visit):
    spelled = "\u0645\u06cc\u200c\u0631\u0648\u0645 \U0001f469\u200d\U0001f4bb"
    kv.put_many({"text/a": f"{spelled}\r\nad\u200dmin\r\n", "text/mixed": "a\r\nb\n"})
    visit("key=text/a")

    assert browser.see("#key .value", "min") == f"{spelled}\nad\\xe2\\x80\\x8dmin\n"
    browser.click("#keys li button", "mixed")
    browser.see("#key .value", r"a\\x0d")


def test_a_draft_stays_when_its_node_dies_and_the_page_says_what_to_do(browser, tmp_path):
    with servers_in(tmp_path) as servers:
        browser.go(f"http://{servers.start().ready().endpoint}/")
        browser.click("#create")
        browser.type(f"a{TAB}mine")

    browser.click("#save")

    browser.see("#editor [role=alert]", "does not answer. Try again")
    browser.see("#lost", "Your text stays here")
    assert 0 < browser.run("return document.querySelector('#lost').getBoundingClientRect().top") < 200
    assert draft(browser) == "mine"


def test_pages_in_the_history_of_the_browser_leave_connections_for_the_current_one(kv, browser, visit):
    """A browser opens six connections to a node, and keeps earlier pages for its Back button."""
    kv.put("again", "here")
    for _ in range(8):
        visit("key=again")
        browser.see("#key .value", "here")


def test_a_deleted_key_with_a_lease_does_not_become_permanent_unasked(kv, browser, visit):
    permanent = kv.put("login", "out").revision
    kv.put("login", "in", ttl=600)
    visit("key=login")
    browser.click("#delete")
    assert "cannot be restored" in browser.answer(yes=True)
    browser.see("#key", "had a lease")
    assert browser.texts("#restore") == []

    browser.click(f"#version-{permanent}")
    browser.click("#restore")
    assert "permanent" in browser.answer(yes=True)
    browser.see("#key", "was restored")
    assert kv.get("login").text == "out"


def test_a_restored_value_keeps_the_lease_and_the_editor_says_when_that_is_gone(kv, browser, visit):
    first = kv.put("session", "1", ttl=600).revision
    kv.put("session", "2", ttl=600)
    visit("key=session")
    browser.click(f"#version-{first}")
    browser.click("#restore")
    browser.see("#key", "was restored")
    assert kv.get("session").lease

    browser.click("#edit")
    kv.delete("session")
    browser.click("#editor button", "Save")
    assert "Save as a permanent key" in browser.answer(yes=False)
    assert kv.get("session") is None


def test_a_failed_job_is_deleted_unless_another_has_taken_its_place(kv, browser, visit):
    def fail(value):
        jobs.put(value, id="own")
        jobs.get(timeout=WAIT_S).fail(value, retry=False)

    jobs = kv.queue("hopeless")
    fail("first")
    visit("")
    browser.click("nav a", "Queues")
    browser.click("#queues td button", "1")
    browser.click("#failed button", "Delete")
    jobs.delete("own")
    fail("second")
    jobs.put("waiting", id="own")
    browser.answer(yes=True)
    browser.see("#retried", "was not deleted")

    browser.see("#failed summary", "second")
    browser.click("#failed button", "Delete")
    browser.answer(yes=True)
    browser.see("#retried", "was deleted")
    assert ([job.text for job in jobs.jobs()], kv.count(prefix="hopeless/failed")) == (["waiting"], 0)


def test_the_second_click_of_a_double_click_does_not_hit_the_next_button(kv, browser, visit):
    kv.put("twice", "1")
    visit("key=twice")
    browser.see("#key .value", "1")

    browser.press(*browser.middle_of("#edit"), number=2)
    assert browser.texts("#editor") == []
    browser.click("#edit")
    browser.see("#editor", "Save")


def test_failed_jobs_keep_their_places_until_the_pointer_leaves(kv, browser, visit):
    def fail(name):
        jobs.put("", id=name)
        jobs.get(timeout=WAIT_S).fail(name, retry=False)

    jobs = kv.queue("still")
    fail("a")
    fail("b")
    visit("")
    browser.click("nav a", "Queues")
    browser.click("#queues td button", "2")
    browser.click("#failed li button", "Retry")
    browser.see("#failed .gone", "^b")
    jobs.delete("b")
    fail("c")

    browser.wait(lambda: browser.texts("#failed li b") == ["b", "a", "c"], "the new job below")
    browser.click("#queues h2")
    browser.wait(lambda: browser.texts("#failed li b") == ["c", "a"], "the newest job first")
    kv.delete(prefix="still/")


def test_a_resting_pointer_does_not_collect_removed_keys(kv, browser, visit):
    kv.put_many({f"churn/0-{number:02}": "" for number in range(100)})
    visit("folder=churn/")
    browser.see("#count", "100 keys")
    browser.see("#contact", "served by")
    browser.point(*browser.middle_of("#keys li"))

    for turn in (1, 2):
        kv.delete(prefix="churn/")
        kv.put_many({f"churn/{turn}-{number:02}": "" for number in range(100)})
        browser.see("#keys li", f"{turn}-99")

    gone = browser.texts("#keys li.gone")
    assert gone[:50] == [f"0-{number:02}" for number in range(50)]
    assert len(gone) < 100
    browser.point(0, 0)
    kv.delete(prefix="churn/")


def test_retrying_all_leaves_a_job_that_fails_during_the_question(kv, browser, visit):
    kv.put_many({f"asked/failed/{number:016x}-00000000": "" for number in range(2)})
    visit("")
    browser.click("nav a", "Queues")
    browser.click("#queues td button", "2")
    browser.click("#retry-all")

    kv.put("asked/failed/late", "")
    browser.answer(yes=True)

    browser.see("#retried", r"Retried 2 jobs of asked\.$")
    assert kv.delete(prefix="asked/failed/").deleted == 1
    kv.delete(prefix="asked/")


def test_a_button_stays_under_the_pointer_while_the_top_of_the_page_changes(browser, visit):
    def set_height_above(pixels):
        script = """
            members.style.height = `${arguments[0]}px`;
            return new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))"""
        browser.run(script, pixels)

    browser.resize(1280, 1600)
    visit("")
    browser.see("#contact", "served by")
    browser.click("#state h1")
    set_height_above(400)
    x, y = browser.middle_of("#create")
    browser.point(x, y)

    for pixels in (100, 420):
        set_height_above(pixels)
        assert browser.middle_of("#create")[1] == pytest.approx(y, abs=2)


def test_a_link_ends_at_its_section_although_those_above_grow(kv, browser):
    browser.reset()
    browser.resize(1280, 300)
    browser.go(f"http://{kv.endpoints[0]}/#schedules")
    browser.see("#contact", "served by")

    browser.run("document.body.style.overflowAnchor = 'none'; members.style.paddingTop = '900px'")

    browser.wait(lambda: 0 < browser.middle_of("#schedules h2")[1] < 150, "the section at the top")
    browser.resize(1280, 900)


def test_one_changed_line_of_a_large_value_is_shown_alone(kv, browser, visit):
    lines = [f"{number:0100}" for number in range(1500)]
    first = kv.put("large", "\n".join(lines)).revision
    kv.put("large", "\n".join([*lines[:1400], "changed", *lines[1401:]]))
    visit("key=large")

    browser.click(f"#version-{first}")

    browser.see("#key .value", "1,380 unchanged lines")
    assert [text.strip() for text in browser.texts(".removed, .added")] == [f"- {lines[1400]}", "+ changed"]
    browser.see("#legend", f"- only in revision {first}")


def test_changes_far_apart_are_shown_without_the_lines_between_them(kv, browser, visit):
    lines = [str(number) for number in range(9000)]
    first = kv.put("apart", "\n".join(["old", *lines, "gone", "end"])).revision
    kv.put("apart", "\n".join(["new", *lines[:5000], "more", *lines[5000:], "end"]))
    visit("key=apart")

    browser.click(f"#version-{first}")

    assert "may be marked" not in browser.see("#key .value", "(?s)4,980 unchanged lines.*3,980 unchanged lines")
    assert [text.strip() for text in browser.texts(".removed, .added")] == ["- old", "+ new", "+ more", "- gone"]


@pytest.mark.parametrize(
    ("old", "new", "shown"),
    [
        (b"\xff", rb"\xff", r"- \\xff\n\+ \\x5cxff"),
        ("a\n" * 3000 + "b", "b" + "\na" * 3000, "some unchanged lines may be marked"),
    ],
    ids=["a byte and its escape", "too long"],
)
def test_a_comparison_hides_neither_a_change_nor_its_limit(kv, browser, visit, old, new, shown):
    first = kv.put("odd", old).revision
    kv.put("odd", new)
    visit("key=odd")

    browser.click(f"#version-{first}")

    browser.see("#key .value", shown)


def test_a_large_folder_shows_its_age_and_still_follows_new_keys(kv, browser, visit):
    for part in range(20):
        kv.put_many({f"vast/{part}/{number}": "" for number in range(1600)})
    visit("folder=vast/")
    browser.see("#count", "32,000 keys")
    browser.see("#keys h2", "Read .* ago")

    kv.put("vast/new", "")

    browser.see("#keys li", "new")
    kv.delete(prefix="vast/")


@pytest.mark.parametrize(
    ("answers_ms", "is_paused"), [([0, 0, 500], False), ([500, 500], True), ([500, 0, 500], True), ([500, 0, 0], False)]
)
def test_only_repeated_slow_answers_lengthen_the_pause_of_a_table(browser, visit, answers_ms, is_paused):
    script = """
        const [answersMs] = arguments;
        return import("/page/parts.js").then(async ({ Part }) => {
            const part = new Part(document.getElementById("backup"), null, { isCurrent: () => true });
            for (const ms of answersMs) {
                part.read = async () => ms && new Promise((answered) => setTimeout(answered, ms));
                await part.readNow();
            }
            return part.pause();
        })"""
    visit("")
    browser.see("#contact", "served by")

    assert (browser.run(script, answers_ms) > 9000) is is_paused


def test_all_versions_can_be_reached(kv, browser, visit):
    for number in range(30):
        kv.put("thirty", str(number))
    visit("key=thirty")

    browser.click("#older")

    browser.wait(lambda: len(browser.texts(".versions button")) == 30, "all versions, and no button for more")


def test_a_byte_and_the_text_of_its_escape_are_different_names(kv, browser, visit):
    kv.put_many({b"alike/\xff": "", rb"alike/\xff": "", rb"alike/a\b": ""})
    visit("folder=alike/")

    browser.see("#count", "3 keys")
    assert browser.texts("#keys li") == [r"\x5cxff", r"a\b", r"\xff"]


def test_a_key_that_keeps_changing_can_be_overwritten_and_deleted(kv, browser, visit):
    def confirm_after_a_change(button):
        browser.see("#yes", button)
        kv.increment("ticking")
        browser.answer(yes=True)

    kv.increment("ticking")
    visit("key=ticking")
    browser.click("#edit")
    browser.type("00")
    kv.increment("ticking")
    browser.click("#save")
    confirm_after_a_change("Save anyway")
    confirm_after_a_change("Overwrite any version")
    browser.see("#key [role=status]", "Saved")
    assert kv.get("ticking").text == "100"

    browser.click("#delete")
    confirm_after_a_change("^Delete$")
    confirm_after_a_change("Delete any version")

    browser.see("#key", "has been deleted")


def test_deleting_any_version_spares_a_key_that_was_created_again(kv, browser, visit):
    kv.put("reborn", "1")
    visit("key=reborn")
    browser.click("#delete")
    kv.put("reborn", "2")
    browser.answer(yes=True)
    browser.see("#yes", "Delete any version")
    kv.delete("reborn")
    kv.put("reborn", "new")

    browser.answer(yes=True)

    browser.see("#key", "Not deleted")
    assert kv.get("reborn").text == "new"


def test_text_that_is_typed_during_a_save_stays_in_the_editor(kv, browser, visit):
    visit("")
    browser.click("#create")
    browser.type("typed\ue004first")  # Tab

    browser.run("editor.requestSubmit(); editor.querySelector('textarea').value += ' second'")

    browser.see("#editor", "not what you have typed since")
    assert kv.get("typed").text == "first"
    browser.click("#save")
    browser.see("#key [role=status]", "Saved")
    assert kv.get("typed").text == "first second"


LARGE = ",".join(f'"field{number}":{number}' for number in range(12_000))


@pytest.mark.parametrize(
    ("earlier", "later", "shown"),
    [
        ("a\r\nb\r\n", "a\nc\n", r"^… the line ends change from CRLF to LF\n  a\n- b\n\+ c"),
        (f'{{{LARGE},"z":1}}', f'{{{LARGE},"z":2}}', r'\n-   "z": 1\n\+   "z": 2\n'),
        ("x" * 9000 + "old", "x" * 9000 + "new", r"^- …x{200}old\n\+ …x{200}new"),
        (b"\xff" * 10**6, b"\xff" * 99 + b"\xfe" * 10**6, r"after 99 bytes\n- \\xff.*\n\+ \\xfe"),
    ],
    ids=["line ends", "large JSON", "long line", "binary"],
)
def test_a_comparison_shows_what_has_changed_and_little_else(kv, browser, visit, earlier, later, shown):
    first = kv.put(f"compared/{len(earlier)}", earlier).revision
    kv.put(f"compared/{len(earlier)}", later)
    visit(f"key=compared/{len(earlier)}")

    browser.click(f"#version-{first}")

    assert len(browser.see("#key .value", shown)) < 3000
