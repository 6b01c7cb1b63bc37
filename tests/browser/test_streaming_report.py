"""The function in docs/connect/streaming.md, in a browser: what it posts is the session that the viewer had."""

import json
import re
from pathlib import Path

from playwright.async_api import Page

from ledger.streaming_session import Shown, VideoCodec
from ledgerd.cdr.platforms.streaming.player_reports import make_player
from tests.browser.kit import BROWSER

pytestmark = BROWSER
DOCUMENT = (Path(__file__).parents[2] / "docs" / "connect" / "streaming.md").read_text()
FUNCTION = re.findall(r"```js\nexport (function reportSession.*?)```", DOCUMENT, flags=re.DOTALL)[0]
VIEWER = """
    const level = (height, bitrate) => (
        { videoCodec: "avc1.640028", bitrate, width: height * 16 / 9, height, frameRate: 25 }
    );
    let now = 0, posted = null, current = level(720, 3000000);
    performance.now = () => now;
    navigator.sendBeacon = (url, text) => { posted = { url, text }; };
    const video = Object.assign(new EventTarget(), {
        seeking: false, clientWidth: 1280, clientHeight: 720,
        getVideoPlaybackQuality: () => ({ totalVideoFrames: 1500, droppedVideoFrames: 2 }),
    });
    const report = reportSession(video, { url: "/session", session: "a", shown: () => current });
    const after = (seconds, event) => { now += 1000 * seconds; event && video.dispatchEvent(new Event(event)); };
"""


async def posted(page: Page, events: str) -> dict:
    found = await page.evaluate(
        f"() => {{ {FUNCTION} {VIEWER} {events} dispatchEvent(new Event('pagehide')); return posted; }}"
    )
    assert found["url"] == "/session"
    return json.loads(found["text"])


async def test_report_captures_startup_stalls_switches_and_pauses(page: Page) -> None:
    """The picture after 1.5 s, a stall of 2 s, another quality, a pause and a jump."""
    document = await posted(
        page,
        """
        after(1, "waiting"); after(0.5, "playing"); after(10, "waiting"); after(2, "playing"); after(5);
        current = level(1080, 5000000); report.changed(); after(20, "pause"); after(60, "playing");
        video.seeking = true; after(5, "waiting"); video.seeking = false; after(1, "playing"); after(20);
        """,
    )
    call = make_player({}).parse(json.dumps(document).encode())
    figures = call.stream.figures
    assert call.answer_ms - call.setup_ms == 1_500
    assert figures.video == [
        Shown(VideoCodec.H264, 5_000, 1_920, 1_080, 25_000, 45_000),
        Shown(VideoCodec.H264, 3_000, 1_280, 720, 25_000, 15_000),
    ]
    assert (figures.stalls.count, figures.stalls.total_ms, figures.switches, figures.frames) == (1, 2_000, 1, 1_500)
    assert (document["paused"], document["screen"], call.notes) == (61, [1280, 720], ())


async def test_session_abandoned_before_playback_has_no_answer_time_or_video(page: Page) -> None:
    call = make_player({}).parse(json.dumps(await posted(page, "after(9, 'waiting');")).encode())
    assert (call.answer_ms, call.stream.figures.video) == (0, [])
