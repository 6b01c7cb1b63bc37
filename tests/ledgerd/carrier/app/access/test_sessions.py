"""A session cookie is valid only unchanged, for its time, at its carrier, and until its user signs out."""

from ledgerd.carrier.app.access.sessions import SESSION_MS, Sessions

DIGEST = "ab" * 32


def test_cookie_names_its_token_only_while_it_is_valid(tmp_path):
    sessions = Sessions(bytes(32), file := tmp_path / "ended")
    cookie = sessions.begin(DIGEST, 0)
    assert [sessions.token_of(cookie, time_ms) for time_ms in (SESSION_MS - 1, SESSION_MS)] == [DIGEST, ""]
    assert [Sessions(secret, file).token_of(cookie, 0) for secret in (bytes(32), b"x" * 32)] == [DIGEST, ""]
    changed = {cookie[:place] + other + cookie[place + 1 :] for place in range(len(cookie)) for other in "09é"}
    assert {sessions.token_of(each, 0) for each in changed - {cookie}} == {""}
    sessions.end(cookie, 1)
    assert [sessions.token_of(each, 2) for each in (cookie, cookie.replace(".", ".0", 1))] == ["", ""]
    assert Sessions(bytes(32), file).token_of(cookie, 2) == ""


def test_damaged_file_ends_all_earlier_sessions(tmp_path):
    (file := tmp_path / "ended").write_text("{")
    damaged_ms = file.stat().st_mtime_ns // 1_000_000
    sessions = Sessions(bytes(32), file)
    cookies = (sessions.begin(DIGEST, damaged_ms + offset_ms) for offset_ms in (-1, 1))
    assert [sessions.token_of(cookie, damaged_ms + 2) for cookie in cookies] == ["", DIGEST]
