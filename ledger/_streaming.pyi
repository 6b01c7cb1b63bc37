# The native half of ledger.models.streaming_mos, which says what each is.

# Codec, kbit/s, width, height, frames a second x 1000, and for how many ms it was seen.
type Shown = tuple[int, int, int, int, int, int]

def rate(
    video: list[Shown],
    screen_px: int,
    is_handheld: bool,
    audio_codec: int,
    audio_kbps: int,
    stalls: int,
    waited_ms: int,
    /,
) -> tuple[int, int | None, int, int, int] | None: ...
