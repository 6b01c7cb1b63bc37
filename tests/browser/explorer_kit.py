"""Opens the views of the explorer in a browser, and measures their contrast."""

from playwright.async_api import Page, expect

from tests.browser.kit import DevNode

CONTRAST = """
() => {
    const channel = (value) => value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4;
    const canvas = document.createElement("canvas").getContext("2d", { willReadFrequently: true });
    const colour = (text) => {
        canvas.clearRect(0, 0, 1, 1);
        canvas.fillStyle = text;
        canvas.fillRect(0, 0, 1, 1);
        return [...canvas.getImageData(0, 0, 1, 1).data];
    };
    const light = ([r, g, b]) => 0.2126 * channel(r / 255) + 0.7152 * channel(g / 255) + 0.0722 * channel(b / 255);
    const behind = (node) => {
        for (let here = node; here; here = here.parentElement) {
            const found = colour(getComputedStyle(here).backgroundColor);
            if (found[3] === 255) return found;
            if (found[3] !== 0) throw new Error(`half transparent behind ${node.textContent}`);
        }
        return [255, 255, 255, 255];
    };
    const faults = [];
    let looked = 0;
    const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    while (walker.nextNode()) {
        const node = walker.currentNode.parentElement;
        const box = node.getBoundingClientRect();
        if (!walker.currentNode.textContent.trim() || node.closest("noscript, .unseen, svg") || !box.width) continue;
        const [one, two] = [light(colour(getComputedStyle(node).color)), light(behind(node))];
        const ratio = (Math.max(one, two) + 0.05) / (Math.min(one, two) + 0.05);
        looked += 1;
        const what = `${node.tagName}.${node.className} ${node.textContent.slice(0, 40)}`;
        if (ratio < 4.5) faults.push(`${ratio.toFixed(2)} ${what}`);
    }
    return { looked, faults };
}
"""
CHANGE_HASH = """(url) => new Promise((resolve) => {
    const { href } = new URL(url);
    if (href === location.href) return resolve();
    addEventListener("hashchange", (event) => event.newURL === href && resolve());
    location.href = href;
})"""


async def show(page: Page, node: DevNode, path: str = "") -> None:
    """Go to a view and wait until it is there."""
    url = f"{node.url}/#/{path}"
    if page.url.startswith(f"{node.url}/#"):
        # goto() may return before the page has handled the change, while the previous view is still shown.
        await page.evaluate(CHANGE_HASH, url)
    else:
        await page.goto(url)
    await expect(page.locator("main:not([aria-busy])")).to_be_visible()


def views(tx_ids: list[str]) -> list[str]:
    """Return the address of each kind of view."""
    client_views = ["", "blocks", "block/1", f"tx/{tx_ids[0]}", f"record/{tx_ids[0]}/0", "governance", "member/dev"]
    calls = ["calls", "calls?order=worst&talk_above=0", "quality", "quality?by=hour", "energy", "energy?by=zone"]
    sides = [f"compare/{tx_ids[0]}/0", f"compare/{tx_ids[0]}/0/{tx_ids[1]}/1"]
    return [*client_views, *calls, *sides, "search/e", "search/nothing-like-this"]
